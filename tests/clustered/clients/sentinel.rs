//! The port for Sentinel clients.

use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, ask};
use crate::support::{Cluster, Node, free_address, until};

#[test]
fn the_port_is_a_sentinel_with_its_own_login_and_channels() {
    let at = free_address();
    let node =
        Node::start(&["--sentinel-listen", &at.to_string(), "--sentinel-password", "watch", "--requirepass", "data"]);
    let (sentinel, client) = (&mut Client::connect(at), &mut node.connect());
    check(client, "AUTH watch =~ WRONGPASS\nAUTH data => OK\nCLIENT SETNAME shop => OK\nSET k secret => OK");
    check(
        sentinel,
        "SENTINEL MASTERS =~ NOAUTH
         AUTH data =~ WRONGPASS
         HELLO 2 AUTH default watch =~ mode sentinel modules
         INFO server =~ redis_mode:sentinel
         INFO =~ master0:name=mymaster,status=ok
         ROLE => sentinel mymaster
         SENTINEL CKQUORUM mymaster =~ OK 1 usable
         SENTINEL PRIMARIES =~ name mymaster ip 127.0.0.1
         SENTINEL RESET my* => 1
         SENTINEL FAILOVER mymaster =~ NOGOODSLAVE
         SENTINEL CKQUORUM other =~ No such master",
    );
    for line in [
        "GET k",
        "SET k v",
        "EVAL return 0",
        "MULTI",
        "PUBLISH a b",
        "SSUBSCRIBE a",
        "MONITOR",
        "CONFIG GET *",
        "ACL LIST",
        "CLUSTER NODES",
        "CLIENT KILL TYPE normal",
        "CLIENT TRACKING on",
        "SHUTDOWN",
    ] {
        check(sentinel, &format!("{line} =~ ERR unknown command"));
    }
    assert_eq!(flat(&ask(sentinel, "CLIENT LIST")).lines().count(), 1, "it shows no client of the data");
    check(sentinel, "PSUBSCRIBE * => psubscribe * 1");
    check(client, "PUBLISH chat hello => 0\nACL SETUSER default nopass resetchannels => OK\nCLIENT PAUSE 100000 => OK");
    check(sentinel, "PING x => pong x\nRESET => RESET\nPING =~ NOAUTH");
}

#[test]
fn without_a_password_the_port_needs_no_login_and_leaves_places_for_others() {
    let at = free_address();
    let node = Node::start(&["--sentinel-listen", &at.to_string(), "--requirepass", "data", "--max-connections", "4"]);
    let mut sentinels = [(); 2].map(|()| Client::connect(at));
    sentinels.iter_mut().for_each(|it| check(it, "PING => PONG\nAUTH data => OK\nGET k =~ unknown command"));
    assert_eq!(flat(&Client::connect(at).receive()), "ERR max number of clients reached");
    check(&mut node.connect(), "PING =~ NOAUTH\nAUTH data => OK");
}

#[test]
fn roles_and_events_follow_the_master() {
    let ports = [(); 3].map(|()| free_address());
    let plan = Cluster::plan(3, &[]).each_member(|at, it| it.with(&["--sentinel-listen", &ports[at].to_string()]));
    let mut cluster = plan.start();
    cluster.until_whole();
    let data = [0, 1, 2].map(|at| format!("127.0.0.1 {}", cluster.nodes[at].resp.port()));
    let (sentinel, listener) = (&mut Client::connect(ports[1]), &mut Client::connect(ports[2]));
    until("it lists the other Sentinel ports", || {
        let listed = Vec::from_iter(
            ask(sentinel, "SENTINEL SENTINELS mymaster").elements().iter().map(|it| flat(&it.elements()[5])),
        );
        (listed == [0, 2].map(|at| ports[at].port().to_string())).then_some(())
    });
    let assert_master = |cluster: &Cluster, master: usize, replica: usize| {
        check(&mut cluster.nodes[master].connect(), "ROLE =~ master 0\nINFO =~ role:master\nHELLO =~ role master");
        let script = format!("ROLE => slave {} connected 0\nINFO =~ role:slave\nHELLO =~ role replica", data[master]);
        check(&mut cluster.nodes[replica].connect(), &script);
    };
    assert_master(&cluster, 0, 2);
    cluster.run(2, "SET k v");
    ask(listener, "PSUBSCRIBE *");
    let mut hears = |event: String| while flat(&listener.receive()) != format!("pmessage * {event}") {};
    for (old, new) in [(0, 1), (1, 2), (2, 0)] {
        check(
            sentinel,
            &format!("SENTINEL FAILOVER mymaster => OK\nSENTINEL get-master-addr-by-name mymaster => {}", data[new]),
        );
        hears(format!("+switch-master mymaster {} {}", data[old], data[new]));
        assert_master(&cluster, new, old);
    }
    cluster.kill(0);
    hears(format!("+sdown master mymaster {}", data[0]));
    hears(format!("+switch-master mymaster {} {}", data[0], data[2]));
    cluster.kill(2);
    until("no node is named", || {
        flat(&ask(sentinel, "SENTINEL get-master-addr-by-name mymaster")).starts_with("IDONTKNOW").then_some(())
    });
    check(sentinel, "SENTINEL CKQUORUM mymaster =~ NOQUORUM");
}

/// StackExchange.Redis reads a node's role again only after a notice, or on a new connection.
fn assert_new_master_corrects_clients(change: fn(&mut Cluster)) {
    let plan = Cluster::plan(3, &[]).each_member(|_, it| it.with(&["--sentinel-listen", &free_address().to_string()]));
    let mut cluster = plan.start();
    cluster.until_whole();
    let [mut deaf, mut listener, mut other] = ["SE.Redis", "SE.Redis", "redis-py"].map(|library| {
        let mut client = cluster.nodes[1].connect();
        check(&mut client, &format!("CLIENT SETINFO lib-name {library} => OK\nINFO replication =~ role:slave"));
        client
    });
    ask(&mut listener, "SUBSCRIBE __Booksleeve_MasterChanged");
    change(&mut cluster);
    // The library may be too busy for the first notices.
    for _ in 0..3 {
        assert_eq!(flat(&listener.receive()), "message __Booksleeve_MasterChanged *");
    }
    assert_eq!(deaf.try_receive(), None);
    check(&mut other, "INFO replication =~ role:master");
}

#[test]
fn the_successor_of_a_killed_master_corrects_clients_that_keep_roles() {
    assert_new_master_corrects_clients(|cluster| cluster.nodes[0].signal(libc::SIGKILL));
}

#[test]
fn the_successor_of_a_frozen_master_corrects_clients_that_keep_roles() {
    assert_new_master_corrects_clients(|cluster| cluster.nodes[0].signal(libc::SIGSTOP));
}

#[test]
fn a_planned_failover_closes_only_unaware_clients_and_only_when_their_master_stops() {
    assert_new_master_corrects_clients(|cluster| {
        let [mut aware, mut deaf, mut listener] = [(); 3].map(|()| cluster.nodes[1].connect());
        for client in [&mut aware, &mut deaf] {
            check(client, "CLIENT SETNAME host(SE.Redis-v2.6) => OK");
        }
        ask(&mut listener, "SUBSCRIBE __Booksleeve_MasterChanged");
        cluster.run(2, "SENTINEL FAILOVER mymaster");
        (0..3).for_each(|_| _ = listener.receive());
        check(&mut aware, "INFO replication =~ role:master");
        check(&mut deaf, "PING => PONG");
        cluster.nodes[0].signal(libc::SIGTERM);
        assert_eq!(deaf.try_receive(), None);
        check(&mut aware, "PING => PONG");
    });
}

#[test]
fn a_listed_replica_does_not_pass_for_the_follower_of_a_server() {
    let plan = Cluster::plan(2, &[]).each_member(|_, it| it.with(&["--sentinel-listen", &free_address().to_string()]));
    let cluster = plan.start();
    cluster.until_whole();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.run(0, &format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port()));
    super::until_info(&cluster.nodes[1], "cluster_following:1");
    check(&mut cluster.nodes[1].connect(), "INFO =~ master_link_status:down\nROLE =~ connect -1");
}
