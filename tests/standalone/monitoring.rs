//! What probes and Prometheus see: a node that is starting, the metrics of the process, and the Grafana dashboard.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Instant, SystemTime};

use crate::support::resp::ask;
use crate::support::{Cluster, Node, PATIENCE, Scratch, free_address, free_peer_address, refused, root, until};
use serde_json::{Value, json};

#[test]
fn a_node_that_waits_for_its_seed_is_alive_and_says_why_it_is_not_ready() {
    let [seed, peer] = [(); 2].map(|()| free_peer_address().to_string());
    let mut node = Node::begin(&["--cores", "1", "--peer-listen", &peer, "--seed", &seed]);
    let (status, why) = until("it names its seed", || node.http_get("/readyz").filter(|(_, why)| why.contains(&seed)));
    assert_eq!(status, 503, "{why}");

    let _silent = Vec::from_iter((0..100).map(|_| TcpStream::connect(node.http).unwrap()));
    let mut slow = TcpStream::connect(node.http).unwrap();
    slow.write_all(b"HEAD /hea").unwrap();
    assert_eq!(node.http_get("/healthz"), Some((200, "ok\n".into())));
    let mut reply = String::new();
    slow.write_all(b"lthz HTTP/1.1\r\n\r\n").and_then(|()| slow.read_to_string(&mut reply)).unwrap();
    assert!(reply.starts_with("HTTP/1.1 200") && reply.ends_with("\r\n\r\n"), "{reply}");
    ["/metrics", "/safe-to-restart"].iter().for_each(|page| assert_eq!(node.http_get(page).unwrap().0, 503));
    let health = refused(&["health", "--http", &node.http.to_string()]);
    assert!(!health.status.success() && health.output.contains(&seed), "{}", health.output);

    let _seed = Node::begin(&["--cores", "1", "--peer-listen", &seed]);
    node.until_ready();
    (0..20).for_each(|_| assert_eq!(node.http_get("/metrics").unwrap().0, 200, "only the cores answer now"));
}

#[test]
fn a_node_that_reads_its_disk_is_alive_and_says_so() {
    let folder = Scratch::new("loading");
    let flags = ["--cores", "1", "--backend", "file", "--dir", folder.to_str().unwrap()];
    let node = Node::start(&flags);
    for batch in 0..50 {
        let pairs = Vec::from_iter((0..1000).map(|key| format!("{batch}:{key} v")));
        assert!(!ask(&mut node.connect(), &format!("MSET {}", pairs.join(" "))).is_error());
    }
    drop(node);
    // A start may be quicker than this test.
    until("a probe comes while the node reads", || {
        let node = Node::begin(&flags);
        let (status, _) = until("it reads, or has read", || {
            assert_eq!(node.http_get("/healthz")?.0, 200);
            node.http_get("/readyz")
                .filter(|(status, why)| *status == 200 || why.contains("reading its data from disk"))
        });
        (status == 503).then_some(())
    });
}

#[test]
fn the_metrics_of_the_process_are_those_of_the_kernel() {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let (before, node) = (now(), Node::with_cores(1));
    let metric = |name: &str| -> f64 {
        let (page, name) = (node.http_get("/metrics").unwrap().1, format!("process_{name} "));
        page.lines().find_map(|line| line.strip_prefix(&name)).expect(&name).parse().unwrap()
    };
    let _clients = Vec::from_iter((0..300).map(|_| node.connect()));
    until("all files count, and the scrape's own", || {
        let open = node.open_files();
        (open > 300 && metric("open_fds") as usize == open + 1).then_some(())
    });
    let threads = || fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().count();
    until("all threads count", || (metric("threads") as usize == threads()).then_some(()));
    assert!((before - 3.0..now() + 1.0).contains(&metric("start_time_seconds")));
    assert!(metric("max_fds") > metric("open_fds"));
    assert!((node.resident_bytes() as f64..metric("virtual_memory_bytes")).contains(&metric("resident_memory_bytes")));
    let used = metric("cpu_seconds_total");
    until("scrapes take CPU time", || (metric("cpu_seconds_total") > used).then_some(()));
}

/// The series that Prometheus finds for a query; none while it starts.
fn query(prometheus: &Node, query: &str) -> Vec<Value> {
    let encoded = Vec::from_iter(query.bytes().map(|byte| format!("%{byte:02x}"))).concat();
    let Ok(mut stream) = TcpStream::connect(prometheus.http) else { return Vec::new() };
    let mut reply = String::new();
    // Version 1.0 has no chunks.
    write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut reply).unwrap();
    let body: Value = serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap_or_default();
    assert!(body["status"] != "error", "{query}: {body}");
    body["data"]["result"].as_array().cloned().unwrap_or_default()
}

/// All queries of the dashboard as Grafana sends them, each with the labels that its legend or variable needs.
fn queries() -> Vec<(String, Vec<String>)> {
    let dashboard: Value =
        serde_json::from_slice(&fs::read(root().join("deploy/grafana/gridkv.json")).unwrap()).unwrap();
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let filled =
        |text: &str| text.replace("$job", "gridkv").replace("$instance", ".*").replace("$__rate_interval", "1m");
    let mut queries = Vec::new();
    for variable in list(&dashboard["templating"]["list"]).iter().filter(|variable| variable["type"] == "query") {
        let inner = variable["query"].as_str().and_then(|text| text.strip_prefix("label_values(")?.strip_suffix(')'));
        let (series, label) = inner.unwrap().rsplit_once(", ").unwrap();
        queries.push((filled(series), vec![label.to_owned()]));
    }
    let panels =
        list(&dashboard["panels"]).into_iter().flat_map(|panel| list(&panel["panels"]).into_iter().chain([panel]));
    for panel in panels.filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().expect("a panel has queries") {
            let labels = target["legendFormat"].as_str().unwrap().split("{{").skip(1);
            let labels = labels.map(|rest| rest.split_once("}}").unwrap().0.to_owned());
            queries.push((filled(target["expr"].as_str().unwrap()), labels.collect()));
        }
    }
    queries
}

#[test]
#[ignore = "needs Prometheus"]
fn every_query_of_the_dashboard_returns_data_from_prometheus() {
    let cluster = Cluster::of_three_with(&["--backend", "file", "--maxmemory", "256mb"]);
    let (folder, http) = (Scratch::new("prometheus"), free_address());
    let targets = Vec::from_iter(cluster.nodes.iter().map(|node| node.http.to_string()));
    let job = json!({ "job_name": "gridkv", "scrape_interval": "1s", "static_configs": [{ "targets": targets }] });
    fs::write(folder.join("prometheus.yml"), json!({ "scrape_configs": [job] }).to_string()).unwrap();
    let mut command = Command::new("prometheus");
    command.current_dir(&folder).args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    command.arg(format!("--web.listen-address={http}"));
    let mut prometheus = Node::spawn(command);
    prometheus.http = http;

    let (mut open, deadline) = (queries(), Instant::now() + PATIENCE / 2);
    assert!(open.len() > 30);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Node::connect));
    until("all queries have data", || {
        for client in &mut clients {
            ["SET k v", "GET k", "GET missing", "INCR k"].iter().for_each(|line| drop(ask(client, line)));
        }
        query(&prometheus, "count(rate(gridkv_writes_total[1m])) == 3").first()?;
        open.retain(|(text, labels)| {
            let is_data = |series: &Value| {
                let is_number = series["value"][1].as_str().unwrap().parse().is_ok_and(f64::is_finite);
                is_number && labels.iter().all(|label| series["metric"][label].is_string())
            };
            !query(&prometheus, text).iter().any(is_data)
        });
        assert!(open.is_empty() || Instant::now() < deadline, "no data, or without these labels: {open:#?}");
        open.is_empty().then_some(())
    });
}
