//! `gridkv-node health`: asks a node's HTTP port whether the node is ready, for images without curl or a shell.
//!
//! The exit code is 0 if it is, and 1 otherwise. Both pages answer without a password and without TLS.

use std::io::{self, ErrorKind, Read};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use gridkv_net::line::OneLine;
use ureq::Agent;
use ureq::http::{Response, StatusCode};

use crate::flag::flag;
use crate::refusal::Refusal;

/// How long connecting may take, and how long the answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Most bytes that are read of a page, for the reason.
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
    let other_server = |answer: String| {
        Refusal::new(format!("{} answers {answer} for {page}", check.http))
            .with_hint("name the node's address `http`, not the one for Redis clients")
    };
    let response = get(&check.http, page).map_err(|error| {
        let why = match error {
            ureq::Error::Protocol(_) => return other_server("with something else than HTTP".to_owned()),
            ureq::Error::Io(error) if error.kind() == ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
            ureq::Error::Timeout(_) => "timed out".to_owned(),
            error => error.into_io().to_string(),
        };
        Refusal::new(format!("no answer from {}: {why}", check.http))
            .with_hint("is the node running? If its `http` is another address, give it with --http or GRIDKV_HTTP")
    })?;
    match response.status() {
        StatusCode::OK => Ok(format!("{state}\n")),
        StatusCode::SERVICE_UNAVAILABLE => {
            let body = io::read_to_string(response.into_body().into_reader().take(MAX_REASON)).unwrap_or_default();
            Err(match body.lines().next().filter(|line| line.starts_with("not ready: ")) {
                Some(line) => Refusal::new(format!("the node is {}", OneLine(line))).with_hint("its log says more"),
                None => Refusal::new(format!("the node is not {state}"))
                    .with_hint("its log and `gridkv-node admin status` say why"),
            })
        }
        status => Err(other_server(format!("\"{status}\""))),
    }
}

/// A page from the first address of `http` that answers. Only the node itself counts: no proxy, and no redirect.
fn get(http: &str, page: &str) -> Result<Response<ureq::Body>, ureq::Error> {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(Some(PATIENCE))
        .timeout_recv_response(Some(PATIENCE))
        .timeout_recv_body(Some(PATIENCE));
    let (agent, mut response) = (config.build().new_agent(), Err(ureq::Error::HostNotFound));
    for address in http.to_socket_addrs()? {
        let request = agent.get(format!("http://{}{page}", reachable(address))).header("Connection", "close");
        response = request.call();
        // A server that has answered, if wrongly, is the one that was meant.
        if matches!(response, Ok(_) | Err(ureq::Error::Protocol(_))) {
            break;
        }
    }
    response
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
    use std::io::{BufRead, BufReader, Write};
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
            ("HTTP/1.1 503 No\r\nContent-Length: 16\r\n\r\nnot ready: busy\n", "is not ready: busy"),
            ("HTTP/1.1 302 Found\r\nLocation: /healthz\r\n\r\n", "302 Found"),
            ("-ERR 200 arguments\r\n", "something else than HTTP"),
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
