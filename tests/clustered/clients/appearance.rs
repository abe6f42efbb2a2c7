//! The replies by which programs tell what kind of server they have met, and the errors that they match.

use crate::support::dialogue::{check, flat};
use crate::support::resp::ask;
use crate::support::{Cluster, Node, Seeds, free_address, until};

#[test]
fn a_cluster_in_standalone_mode_is_one_plain_server() {
    let cluster = Cluster::plan(2, &["--replicas", "1", "--expect-nodes", "2"]).seeds(Seeds::All).start_together();
    let client = &mut cluster.nodes[1].connect();
    for line in [
        "CLUSTER INFO",
        "CLUSTER NODES",
        "CLUSTER SLOTS",
        "CLUSTER SHARDS",
        "CLUSTER MYID",
        "CLUSTER KEYSLOT k",
        "CLUSTER HELP",
        "ASKING",
    ] {
        check(client, &format!("{line} => ERR This instance has cluster support disabled"));
    }
    check(
        client,
        "INFO =~ redis_mode:standalone
         INFO =~ cluster_enabled:0
         HELLO =~ mode standalone role master
         CONFIG GET cluster-enabled => cluster-enabled no
         EVAL return(redis.pcall('cluster','keyslot','k')) 0 =~ cluster support disabled
         MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 => OK
         DBSIZE => 8",
    );
    assert_eq!(flat(&client.call(&["EVAL", "#!lua flags=no-cluster\nreturn redis.call('GET', 'a')", "0"])), "1");
    assert!(cluster.nodes[1].admin(&["members"]).success().contains(&cluster.members[0].peer));
    cluster.run(0, "CONFIG SET server-mode auto");
    check(client, "CLUSTER INFO =~ cluster_state:ok\nINFO =~ redis_mode:cluster\nHELLO =~ mode cluster");
}

#[test]
fn a_node_points_to_standalone_mode_when_it_follows_a_plain_server() {
    let (plain, node) =
        (Node::start(&[]), Node::start(&["--server-mode=auto", "--peer-listen", &free_address().to_string()]));
    check(&mut node.connect(), &format!("REPLICAOF 127.0.0.1 {} => OK", plain.resp.port()));
    until("the hint", || node.output().contains("--server-mode standalone").then_some(()));
}

#[test]
fn tools_get_the_replies_and_errors_of_valkey() {
    let node = Node::start(&[]);
    let client = &mut node.connect();
    assert_eq!(ask(client, "COMMANDLOG GET -1 large-reply").elements(), []);
    check(
        client,
        "CONFIG SET commandlog-execution-slower-than 0 => OK
         CONFIG GET commandlog-execution-slower-than => commandlog-execution-slower-than 0
         COMMANDLOG RESET slow => OK
         SADD s 9 10 1 -2 => 4
         COMMANDLOG GET 1 slow =~ SADD s 9 10 1 -2
         COMMANDLOG LEN slow => 3
         COMMANDLOG LEN large-request => 0
         COMMANDLOG LEN other =~ ERR type should be one of
         EVAL return(redis.call('SORT','s','BY','nosort')) 0 => -2 1 10 9
         EVAL return(redis.call('SORT_RO','s','BY','x','DESC','LIMIT',0,2)) 0 => 9 10
         RPUSH l b a => 2
         EVAL return(redis.call('SORT','l','BY','nosort')) 0 => b a
         EVAL return(redis.pcall('nope')) 0 => ERR Unknown command called from script
         EVAL return(redis.pcall('get')) 0 => ERR Wrong number of args calling command from script
         FCALL missing -1 => ERR Function not found
         FUNCTION FLUSH SYNC more =~ arguments for 'FLUSH'.
         CLIENT KILL ID x => ERR syntax error
         SELECT 3 => OK
         AUTH nobody wrong =~ WRONGPASS
         ACL LOG =~ idle=0 db=3 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0",
    );
}
