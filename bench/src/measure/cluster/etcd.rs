//! A cluster of etcd, and its clients: a thread and a connection to the HTTP gateway of one member for each.
//!
//! - A read is linearizable, etcd's default. In place of a pipeline, a client sends one transaction with as many keys.
//! - The data directories are in memory (`/dev/shm`), so a sync costs no time. etcd still writes its log and its
//!   database, and keeps every revision: work that the other servers do not do.
//! - The gateway translates JSON to gRPC inside each member. That counts as etcd's CPU time; a gRPC client saves it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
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
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;

/// Keys in one transaction before the measurement.
const TOGETHER: usize = 128;
const ANSWER: Duration = Duration::from_secs(10);

/// The members and their clients. The files go last.
pub(super) struct EtcdCluster {
    clients: Vec<(Gateway, SmallRng)>,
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
        let write = |gateway: &mut Gateway, numbers: &[u64]| {
            let (path, body) = request(&data, OperationKind::Set, numbers);
            gateway.post(path, &body)?.map(drop).map_err(io::Error::other)
        };
        for member in &mut members {
            let writes = |addr| write(&mut Gateway::connect(addr, Duration::from_secs(1))?, &[0]);
            member.wait_until(|addr| writes(addr).is_ok())?;
        }
        let mut clients = Vec::new();
        for (client, addr) in members.iter().map(|member| member.addr).cycle().take(args.clients).enumerate() {
            let gateway = Gateway::connect(addr, ANSWER).map_err(|source| RunFailure::Connect { addr, source })?;
            clients.push((gateway, seeded(1, client as u64)));
        }
        for from in (0..keys).step_by(TOGETHER).take_while(|_| !interrupt::requested()) {
            let numbers: Vec<u64> = (from..keys).take(TOGETHER).collect();
            write(&mut clients[0].0, &numbers).map_err(RunFailure::io("writing keys to etcd"))?;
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
        let work = |(gateway, random): &mut (Gateway, SmallRng)| {
            let mut report = LoadReport::new();
            while start.elapsed() < length && !interrupt::requested() {
                // A transaction may not write a key twice.
                let (first, count) = (random.random_range(..keys), keys.min(case.together as u64));
                let numbers: Vec<u64> = (0..count).map(|nth| (first + nth * (keys / count)) % keys).collect();
                let ((path, body), asked) = (request(data, case.kind, &numbers), Instant::now());
                match gateway.post(path, &body)? {
                    Ok(reply) => {
                        report.record(case.kind, asked.elapsed().as_nanos() as u64, count);
                        if case.kind == OperationKind::Get {
                            report.wrong += wrong_values(data, &numbers, &reply);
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

/// A connection with one request at a time.
struct Gateway(BufReader<TcpStream>);

impl Gateway {
    fn connect(addr: SocketAddr, patience: Duration) -> io::Result<Gateway> {
        let stream = TcpStream::connect_timeout(&addr, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        Ok(Gateway(BufReader::new(stream)))
    }

    fn post(&mut self, path: &str, body: &str) -> io::Result<Result<Vec<u8>, String>> {
        let request = format!("POST {path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes())?;
        response(&mut self.0)
    }
}

/// Reads a response: its body, or its status and body as an error.
fn response(from: &mut impl BufRead) -> io::Result<Result<Vec<u8>, String>> {
    let (head, mut headers) = (section(from)?, [httparse::EMPTY_HEADER; 32]);
    let mut parsed = httparse::Response::new(&mut headers);
    parsed.parse(&head).map_err(io::Error::other)?;
    let length = parsed.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let mut body = Vec::new();
    if let Some(length) = length {
        let length = String::from_utf8_lossy(length.value).parse().map_err(io::Error::other)?;
        from.by_ref().take(length).read_to_end(&mut body)?;
    } else {
        loop {
            let Ok(httparse::Status::Complete((_, length))) = httparse::parse_chunk_size(&line(from)?) else {
                return Err(io::Error::other("a response has neither a length nor chunks"));
            };
            from.by_ref().take(length).read_to_end(&mut body)?;
            // The end of the chunk, or the trailers behind the last one.
            section(from)?;
            if length == 0 {
                break;
            }
        }
    }
    Ok(match parsed.code.unwrap_or_default() {
        200 => Ok(body),
        code => Err(format!("{code} {}", String::from_utf8_lossy(&body))),
    })
}

fn line(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    match from.read_until(b'\n', &mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}

/// Lines up to and including an empty one.
fn section(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    while all != b"\r\n" && !all.ends_with(b"\r\n\r\n") {
        all.extend(line(from)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_end_by_length_or_by_chunks() {
        let mut bytes: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}\
            HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\nA: b\r\n\r\n\
            HTTP/1.1 503 No\r\ncontent-length: 4\r\n\r\nbusy";
        let read = [(); 3].map(|()| response(&mut bytes).unwrap());
        assert_eq!(read, [Ok(b"{}".to_vec()), Ok(b"abc".to_vec()), Err("503 busy".into())]);
        assert!(response(&mut bytes).is_err());
    }

    #[test]
    fn each_value_that_is_read_is_checked() {
        let data = super::super::tests::args("").data.requests(ServerProtocol::Resp, 9).unwrap();
        let range = |number| format!(r#"{{"kvs":[{{"value":"{}"}}]}}"#, STANDARD.encode(data.expected(number)));
        assert_eq!([1, 2].map(|number| wrong_values(&data, &[1], range(number).as_bytes())), [0, 1]);
        let both = format!(r#"{{"responses":[{{"response_range":{}}},{{"response_range":{{}}}}]}}"#, range(1));
        assert_eq!(wrong_values(&data, &[1, 2], both.as_bytes()), 1);
    }
}
