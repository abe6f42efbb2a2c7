//! A bulk load in one `MULTI`, `MSET`, `MGET` or `DEL` is one step with default settings, wherever it runs.

use std::time::Duration;

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, Scratch, until};

/// So many keys with this prefix, and with values of so many bytes.
#[derive(Clone, Copy)]
struct BulkLoad(&'static str, usize, usize);

const MANY: BulkLoad = BulkLoad("k", 500_000, 1);
const LONG: BulkLoad = BulkLoad("k", 2048, 128 << 10);
/// Just beyond what one message holds, and what a sequencer runs in one go.
const STAGED: BulkLoad = BulkLoad("k", 520, 128 << 10);
const WIDE: BulkLoad = BulkLoad("k", 66_000, 1);

fn patient(node: &Node) -> Client {
    let client = node.connect();
    // A build for tests takes a minute for half a million commands.
    client.socket().set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    client
}

impl BulkLoad {
    fn keys(self) -> Vec<String> {
        Vec::from_iter((0..self.1).map(|n| format!("{}{n}", self.0)))
    }

    fn value(self, letter: &str) -> String {
        letter.repeat(self.2)
    }

    /// Sends all of a transaction before it reads, as redis-py does. Leaves the reply to `EXEC` unread.
    fn send_multi(self, client: &mut Client, letter: &str) {
        let (mut bytes, value) = (encode(&["MULTI"]), self.value(letter));
        self.keys().iter().for_each(|key| bytes.append(&mut encode(&["SET", key, &value])));
        client.send_raw(&[bytes, encode(&["EXEC"])].concat());
        (0..=self.1).for_each(|_| assert!(!client.receive().is_error()));
    }

    /// Runs each kind of request, while another client reads the first and the last key.
    fn assert_atomic(self, writer: &Node, reader: &Node) {
        let (keys, client) = (self.keys(), &mut patient(writer));
        let with_keys = |name| Vec::from_iter([name].into_iter().chain(keys.iter().map(String::as_str)));
        let elements = |reply: Reply| match reply {
            Reply::Array(all) => all,
            other => panic!("{other:?}"),
        };
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| {
                self.send_multi(client, "a");
                assert!(elements(client.receive()) == vec![Reply::ok(); self.1]);
                let value = self.value("b");
                let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
                assert_eq!(client.call(&Vec::from_iter(["MSET"].into_iter().chain(pairs))), Reply::ok());
                assert!(elements(client.call(&with_keys("MGET"))) == vec![Reply::bulk(&value); self.1]);
                assert_eq!(client.call(&with_keys("DEL")), Reply::Integer(self.1 as i64));
            });
            let mut other = patient(reader);
            while !writing.is_finished() {
                // A read that has waited too long for the keys is refused.
                if let Reply::Array(ends) = other.call(&["MGET", &keys[0], &keys[self.1 - 1]]) {
                    assert!(ends[0] == ends[1], "a client sees a part");
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        assert_eq!(ask(client, "DBSIZE"), Reply::Integer(0));
        assert!(text(&ask(client, "INFO stats")).contains("split_transactions:0"));
    }

    fn on_one_node(self) {
        for (cores, backend) in [("1", "memory"), ("4", "memory"), ("1", "file"), ("4", "file")] {
            let folder = Scratch::new("bulk");
            let mut flags = vec!["--cores", cores, "--oversubscribe", "--backend", backend];
            flags.extend(["--dir", folder.path()].into_iter().filter(|_| backend == "file"));
            let node = Node::start(&flags);
            self.assert_atomic(&node, &node);
        }
    }

    fn on_three_nodes(self, backend: &str) {
        let cluster = Cluster::restartable(3, &["--backend", backend]);
        cluster.until_primaries_rest();
        let sequencer = cluster.sequencer();
        self.assert_atomic(&cluster.nodes[(sequencer + 1) % 3], &cluster.nodes[(sequencer + 2) % 3]);
        assert_eq!(cluster.sequencer(), sequencer, "no node is taken for dead");
    }
}

#[test]
fn more_bytes_than_a_message_holds_are_one_step() {
    STAGED.on_three_nodes("file");
}

#[test]
fn more_keys_than_a_sequencer_takes_are_one_step() {
    WIDE.on_three_nodes("memory");
}

#[test]
fn more_bytes_than_a_message_holds_are_one_step_within_one_shard() {
    let (cluster, load) = (Cluster::of_three(), BulkLoad("{one}", STAGED.1, STAGED.2));
    let client = &mut patient(&cluster.nodes[(cluster.sequencer() + 1) % 3]);
    load.send_multi(client, "a");
    assert!(client.receive().elements() == vec![Reply::ok(); load.1]);
    assert_eq!(ask(client, "DBSIZE"), Reply::Integer(load.1 as i64));
}

/// The client's node dies when the first shards have run their staged shares.
#[test]
fn the_other_nodes_finish_the_bulk_load_of_a_killed_one() {
    let mut cluster = Cluster::of_three();
    let [coordinator, other] = [1, 2].map(|nth| (cluster.sequencer() + nth) % 3);
    let (mut client, mut observer) = (patient(&cluster.nodes[coordinator]), cluster.nodes[other].connect());
    STAGED.send_multi(&mut client, "a");
    until("a shard has its keys", || text(&ask(&mut observer, "INFO keyspace")).contains("db0").then_some(()));
    cluster.end(coordinator, libc::SIGKILL);
    let size = until("the keys are free", || Some(ask(&mut observer, "DBSIZE")).filter(|reply| !reply.is_error()));
    assert_eq!(size, Reply::Integer(STAGED.1 as i64));
}

#[test]
fn a_load_beyond_the_bounds_is_refused_whole() {
    let (cluster, load) = (Cluster::of_three(), BulkLoad("k", 330, 1 << 20));
    let client = &mut patient(&cluster.nodes[0]);
    load.send_multi(client, "a");
    assert!(matches!(client.receive(), Reply::Error(why) if why.starts_with("EXECABORT") && why.contains("320 MiB")));
    assert_eq!(ask(client, "DBSIZE"), Reply::Integer(0));
}

#[test]
fn full_size_half_a_million_keys_on_one_node() {
    MANY.on_one_node();
}

#[test]
fn full_size_256_mib_on_one_node() {
    LONG.on_one_node();
}

#[test]
fn full_size_half_a_million_keys_on_three_nodes() {
    ["memory", "file"].into_iter().for_each(|backend| MANY.on_three_nodes(backend));
}

#[test]
fn full_size_256_mib_on_three_nodes() {
    ["memory", "file"].into_iter().for_each(|backend| LONG.on_three_nodes(backend));
}
