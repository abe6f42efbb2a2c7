//! `gridkv-node health`: asks a node's HTTP port whether the node is ready, for images without curl or a shell.
//!
//! The exit code is 0 if it is, and 1 otherwise. Both pages answer without a password and without TLS.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use gridkv_net::line::OneLine;

use crate::flag::flag;
use crate::refusal::Refusal;

/// How long connecting may take, and how long the answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// No status line of a node is longer.
const MAX_STATUS: u64 = 256;
/// Most bytes that are read after it, for the reason.
const MAX_REASON: u64 = 8 << 10;

/// The question from the command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HealthCheck {
    /// The node's setting `http`.
    http: String,
    /// Whether it is enough that the process works.
    is_liveness: bool,
}

/// Defines the command line of `health`.
pub(crate) fn command() -> Command {
    let http = Arg::new("http").long("http").value_name("HOST:PORT").env("GRIDKV_HTTP").default_value("127.0.0.1:9379");
    Command::new("health")
        .about("Exits with 0 if a running node is ready (/readyz), and with 1 if not: a health check for containers")
        .arg(http.help("Address of the node's HTTP pages; 0.0.0.0 and [::] mean this machine"))
        .arg(flag("live", "Only ask whether the process works (/healthz)"))
}

/// Reads the question from the command line of `health`.
pub(crate) fn request(matches: &ArgMatches) -> HealthCheck {
    let http = gridkv_net::text::bare(matches.get_one::<String>("http").expect("it has a default")).to_owned();
    HealthCheck { http, is_liveness: matches.get_flag("live") }
}

/// Asks the node. Returns the text to print.
///
/// # Errors
/// The node does not answer, or says no.
pub(crate) fn run(check: &HealthCheck) -> Result<String, Refusal> {
    let (page, state) = if check.is_liveness { ("/healthz", "alive") } else { ("/readyz", "ready") };
    if check.http.trim().eq_ignore_ascii_case("none") {
        let refusal = Refusal::new("the node has no HTTP port to ask: `http` is `none`");
        return Err(refusal.with_hint("set GRIDKV_HTTP to an address such as 127.0.0.1:9379"));
    }
    let (status, body) = status(&check.http, page).map_err(|error| {
        Refusal::new(format!("no answer from {}: {error}", check.http))
            .with_hint("is the node running? If its `http` is another address, give it with --http or GRIDKV_HTTP")
    })?;
    match status.split_whitespace().collect::<Vec<_>>()[..] {
        ["HTTP/1.1", "200", ..] => Ok(format!("{state}\n")),
        ["HTTP/1.1", "503", ..] if body.starts_with("not ready: ") => {
            Err(Refusal::new(format!("the node is {}", OneLine(body.trim_end()))).with_hint("its log says more"))
        }
        ["HTTP/1.1", "503", ..] => Err(Refusal::new(format!("the node is not {state}"))
            .with_hint("its log and `gridkv-node admin status` say why")),
        _ => Err(Refusal::new(format!("{} answers {:?} for {page}", check.http, status.trim_end()))
            .with_hint("name the node's address `http`, not the one for Redis clients")),
    }
}

/// The status line of a page and the body of a 503, from the first address of `http` that answers.
fn status(http: &str, page: &str) -> io::Result<(String, String)> {
    let mut stream = Err(io::Error::other("the name has no address"));
    for address in http.to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&reachable(address), PATIENCE));
    }
    let mut stream = stream?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(format!("GET {page} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let (mut line, mut reply) = (Vec::new(), BufReader::new(stream));
    match reply.by_ref().take(MAX_STATUS).read_until(b'\n', &mut line) {
        Ok(0) => Err(io::Error::other("it closed the connection")),
        Ok(_) => {
            let rest = reply.take(if line.starts_with(b"HTTP/1.1 503") { MAX_REASON } else { 0 }).lines();
            let body = rest.map_while(Result::ok).skip_while(|header| !header.is_empty()).nth(1);
            Ok((String::from_utf8_lossy(&line).into_owned(), body.unwrap_or_default()))
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}

/// Where to connect to a listener on `address`.
fn reachable(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(any) if any.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, any.port()).into(),
        SocketAddr::V6(any) if any.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, any.port()).into(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// The verdict on a server that answers so, and the first line that the server got.
    fn verdict(answer: &'static str, is_liveness: bool) -> (Result<String, Refusal>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let http = format!("0.0.0.0:{}", listener.local_addr().unwrap().port());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let head = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            let head: Vec<String> = head.collect();
            stream.write_all(answer.as_bytes()).unwrap();
            head[0].clone()
        });
        (run(&HealthCheck { http, is_liveness }), server.join().unwrap())
    }

    #[test]
    fn only_the_status_200_is_healthy() {
        let ok = "HTTP/1.1 200 OK\r\n\r\n";
        assert_eq!(verdict(ok, false), (Ok("ready\n".into()), "GET /readyz HTTP/1.1".into()));
        assert_eq!(verdict(ok, true), (Ok("alive\n".into()), "GET /healthz HTTP/1.1".into()));
        for (answer, words) in [
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", "not ready"),
            ("-ERR 200 arguments\r\n", "-ERR 200"),
            ("", "closed the connection"),
        ] {
            let refusal = verdict(answer, false).0.unwrap_err();
            assert!(refusal.message.contains(words) && refusal.hint.is_some(), "{refusal:?}");
        }
    }

    #[test]
    fn an_address_that_is_none_is_named() {
        command().debug_assert();
        for http in ["none", "9379"] {
            let refusal = run(&HealthCheck { http: http.into(), is_liveness: false }).unwrap_err();
            assert!(refusal.message.contains(http) && refusal.hint.is_some(), "{refusal:?}");
        }
    }
}
