//! A cluster of etcd, and its clients: a thread and a connection to the HTTP gateway of one member for each.
//!
//! - A read is linearizable, etcd's default. In place of a pipeline, a client sends one transaction with as many keys.
//! - The data directories are in memory (`/dev/shm`), so a sync costs no time. etcd still writes its log and its
//!   database, and keeps every revision: work that the other servers do not do.
//! - The gateway translates JSON to gRPC inside each member. That counts as etcd's CPU time; a gRPC client saves it.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::cases::ClusterCase;
use super::{ClusterArgs, MeasuredCluster, QuorumSizes};
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::progress::ProgressDisplay;
use crate::load::random::seeded;
use crate::load::report::LoadReport;
use crate::load::requests::RequestTemplates;
use crate::load::workload::OperationKind;
use crate::servers::child::{ChildServer, ServerRecipe, free_port};
use crate::servers::http::HttpLink;
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;

/// Keys in one transaction before the measurement.
const TOGETHER: usize = 128;
const ANSWER: Duration = Duration::from_secs(10);

/// The members and their clients. The files go last.
pub(super) struct EtcdCluster {
    clients: Vec<(HttpLink, SmallRng)>,
    members: Vec<ChildServer>,
    data: RequestTemplates,
    keys: u64,
    _files: ScratchFolder,
}

impl EtcdCluster {
    /// Starts as many members as GridKV has copies, and writes all keys.
    pub(super) fn start(args: &ClusterArgs, quorums: QuorumSizes) -> Result<EtcdCluster, RunFailure> {
        let in_memory = ScratchFolder::named(Path::new("/dev/shm"), "etcd");
        let (files, cpus) = (in_memory?, pin::allowed()?);
        let peers: Vec<u16> = (0..quorums.replicas).map(|_| free_port()).collect::<Result<_, _>>()?;
        let all: Vec<String> = peers.iter().map(|port| format!("m{port}=http://127.0.0.1:{port}")).collect();
        let most = args.pipelines.iter().copied().fold(TOGETHER, usize::max);
        let mut members = Vec::new();
        for port in peers {
            let (peer, client, all) = (format!("http://127.0.0.1:{port}"), "http://127.0.0.1:{port}", all.join(","));
            let line = format!(
                "--name m{port} --data-dir {} --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {all} \
                 --max-txn-ops {most} --logger zap --log-level error",
                files.folder(&port.to_string())?.display()
            );
            let recipe = ServerRecipe::etcd(line.split(' ').map(str::to_owned).collect())?;
            members.push(ChildServer::spawn(&recipe, &cpus, &cpus)?);
        }
        let (keys, data) = (args.data.keys, args.data.requests(ServerProtocol::Resp, args.data.keys)?);
        let write = |gateway: &HttpLink, numbers: &[u64]| {
            let (path, body) = request(&data, OperationKind::Set, numbers);
            post(gateway, path, &body)?.map(drop).map_err(io::Error::other)
        };
        for member in &mut members {
            let writes = |addr| write(&HttpLink::new(addr, Duration::from_secs(1)), &[0]);
            member.wait_until(|addr| writes(addr).is_ok())?;
        }
        let mut clients = Vec::new();
        for (client, addr) in members.iter().map(|member| member.addr).cycle().take(args.clients).enumerate() {
            let gateway = HttpLink::new(addr, ANSWER);
            // The first request connects.
            write(&gateway, &[0]).map_err(|source| RunFailure::Connect { addr, source })?;
            clients.push((gateway, seeded(1, client as u64)));
        }
        for from in (0..keys).step_by(TOGETHER).take_while(|_| !interrupt::requested()) {
            let numbers: Vec<u64> = (from..keys).take(TOGETHER).collect();
            write(&clients[0].0, &numbers).map_err(RunFailure::io("writing keys to etcd"))?;
        }
        Ok(EtcdCluster { clients, members, data, keys, _files: files })
    }
}

impl MeasuredCluster for EtcdCluster {
    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure> {
        self.members.iter().map(ChildServer::cpu_time).sum::<Result<_, _>>().map(Some)
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        let (_phase, data, keys, start) = (progress.phase(label), &self.data, self.keys, Instant::now());
        // Every request counts, also the last of each client: there are few, and all cost CPU time.
        let work = |(gateway, random): &mut (HttpLink, SmallRng)| {
            let mut report = LoadReport::new();
            while start.elapsed() < length && !interrupt::requested() {
                // A transaction may not write a key twice.
                let (first, count) = (random.random_range(..keys), keys.min(case.together as u64));
                let numbers: Vec<u64> = (0..count).map(|nth| (first + nth * (keys / count)) % keys).collect();
                let ((path, body), asked) = (request(data, case.kind, &numbers), Instant::now());
                match post(gateway, path, &body)? {
                    Ok(reply) => {
                        report.record(case.kind, asked.elapsed().as_nanos() as u64, count);
                        if case.kind == OperationKind::Get {
                            report.wrong += wrong_values(data, &numbers, reply.as_bytes());
                        }
                    }
                    Err(error) => report.error(error.as_bytes()),
                }
            }
            io::Result::Ok(report)
        };
        let mut sum = LoadReport::new();
        std::thread::scope(|scope| {
            let threads: Vec<_> = self.clients.iter_mut().map(|client| scope.spawn(move || work(client))).collect();
            let mut reports = threads.into_iter().map(|thread| thread.join().expect("a client does not panic"));
            reports.try_for_each(|report| report.map(|report| sum.add(&report)))
        })
        .map_err(RunFailure::io("asking etcd"))?;
        sum.elapsed = start.elapsed();
        sum.rate = sum.operations() as f64 / sum.elapsed.as_secs_f64();
        Ok(sum)
    }
}

/// The path and the body of a request that reads or writes these keys.
fn request(data: &RequestTemplates, kind: OperationKind, numbers: &[u64]) -> (&'static str, String) {
    let reads = kind == OperationKind::Get;
    let one = |&number: &u64| {
        let key = STANDARD.encode(data.key(number));
        match reads {
            true => format!(r#"{{"key":"{key}"}}"#),
            false => format!(r#"{{"key":"{key}","value":"{}"}}"#, STANDARD.encode(data.expected(number))),
        }
    };
    let (path, name) = if reads { ("/v3/kv/range", "request_range") } else { ("/v3/kv/put", "request_put") };
    if let [number] = numbers {
        return (path, one(number));
    }
    let all: Vec<String> = numbers.iter().map(|number| format!(r#"{{"{name}":{}}}"#, one(number))).collect();
    ("/v3/kv/txn", format!(r#"{{"success":[{}]}}"#, all.join(",")))
}

/// How many of these keys have no value in the reply, or another one.
fn wrong_values(data: &RequestTemplates, numbers: &[u64], reply: &[u8]) -> u64 {
    let reply: Value = serde_json::from_slice(reply).unwrap_or_default();
    let is_wrong = |&(nth, &number): &(usize, &u64)| {
        let range = if numbers.len() == 1 { &reply } else { &reply["responses"][nth]["response_range"] };
        // An empty value is left out.
        let found = range["kvs"].get(0).map(|entry| entry["value"].as_str().unwrap_or_default());
        found != Some(&STANDARD.encode(data.expected(number)))
    };
    numbers.iter().enumerate().filter(is_wrong).count() as u64
}

/// The body of the response, or its status and body as an error.
fn post(gateway: &HttpLink, path: &str, body: &str) -> io::Result<Result<String, String>> {
    let (status, body) = gateway.post(path, body)?;
    Ok(if status == 200 { Ok(body) } else { Err(format!("{status} {body}")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_that_is_read_is_checked() {
        let data = super::super::tests::args("").data.requests(ServerProtocol::Resp, 9).unwrap();
        let range = |number| format!(r#"{{"kvs":[{{"value":"{}"}}]}}"#, STANDARD.encode(data.expected(number)));
        assert_eq!([1, 2].map(|number| wrong_values(&data, &[1], range(number).as_bytes())), [0, 1]);
        let both = format!(r#"{{"responses":[{{"response_range":{}}},{{"response_range":{{}}}}]}}"#, range(1));
        assert_eq!(wrong_values(&data, &[1, 2], both.as_bytes()), 1);
    }
}
