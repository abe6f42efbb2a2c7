//! An old directory returns while the only other node with the newer writes is away. Those writes are lost, which
//! nobody can prevent. But when that node is back, the loss is counted, and all copies have the later writes.

use super::*;

const FEW_KEYS: usize = 200;

impl WrittenCluster {
    fn copy_directory(&self, at: usize) {
        let copy = Command::new("cp").arg("-a").args([&self.dir(at), &self.folder.join("old")]).status();
        assert!(copy.unwrap().success());
    }

    /// Starts two nodes without the third, and writes all keys through the first of them.
    fn write_on(&mut self, pair: [usize; 2]) {
        pair.into_iter().for_each(|at| self.nodes[at] = self.begin(at));
        pair.into_iter().for_each(|at| self.nodes[at].until_ready());
        self.write(pair[0], FEW_KEYS);
    }

    /// Node 0 gets its old directory back, and goes on with node 1. Then node 2 returns.
    fn assert_counted_after_rewind(&mut self) {
        [0, 2].into_iter().for_each(|at| self.nodes[at].signal(libc::SIGKILL));
        [0, 2].into_iter().for_each(|at| _ = self.nodes[at].wait());
        fs::remove_dir_all(self.dir(0)).unwrap();
        fs::rename(self.folder.join("old"), self.dir(0)).unwrap();
        self.write_on([0, 1]);
        assert_eq!(self.nodes[0].status()["shards"]["losses"], 0, "nobody can know yet");
        self.start_in_order(&[2]);
        self.assert_all();
        for node in &self.nodes {
            until("the loss is counted", || (node.status()["shards"]["losses"] != 0).then_some(()));
            assert_eq!(node.status()["here"]["mismatches"], 0);
        }
    }
}

#[test]
fn a_directory_that_has_missed_maps_splits_the_history_and_the_later_part_goes_on() {
    let mut cluster = WrittenCluster::of_three(FILE, FEW_KEYS);
    cluster.end_all(libc::SIGKILL);
    cluster.copy_directory(0);
    cluster.write_on([0, 2]);
    cluster.assert_counted_after_rewind();
    until_logged(&cluster.nodes[0], "has split the history");
}

#[test]
fn a_copy_from_the_same_incarnation_loses_writes_that_a_returning_replica_has_counted() {
    let mut cluster = WrittenCluster::of_three(FILE, FEW_KEYS);
    cluster.end(1, libc::SIGKILL);
    // The failover is over, so the copy has the last map.
    cluster.write(0, FEW_KEYS);
    cluster.nodes[0].signal(libc::SIGSTOP);
    cluster.copy_directory(0);
    cluster.nodes[0].signal(libc::SIGCONT);
    cluster.write(0, FEW_KEYS);
    cluster.assert_counted_after_rewind();
}
