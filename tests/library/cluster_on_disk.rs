//! A process and an embedded node in the directory of a member on disk.

use super::MODE;

use crate::support::Member;

#[test]
fn a_path_that_misses_the_data_by_one_level_starts_no_empty_node() {
    let flags = ["--backend", "file", "--fsync", "always", "--replicas", "1", "--replication", MODE];
    let [machine, mut too_deep] = [1, 2].map(|cores| Member::new(&flags).with_cores(cores));
    drop(machine.start(&[]));
    too_deep.dir = machine.dir.join("data");
    assert!(too_deep.refusal(&[]).contains("has no data, but"));
    let embedded = gridkv::GridKv::builder().data(&machine.dir, gridkv::config::Fsync::Never).start();
    assert!(embedded.is_err_and(|error| error.to_string().contains("has no data, but")));
    machine.start(&[]);
}
