//! The HTTP client for the pages of nodes, and for etcd's gateway.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ureq::Agent;
use ureq::http::Response;

/// Asks one server, never through a proxy, and keeps the connection for the next request.
pub(crate) struct HttpLink {
    agent: Agent,
    addr: SocketAddr,
}

impl HttpLink {
    /// Connecting may take up to `patience`, and the server may be silent for as long at a time.
    pub(crate) fn new(addr: SocketAddr, patience: Duration) -> HttpLink {
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_connect(Some(patience))
            .timeout_per_read(Some(patience));
        HttpLink { agent: config.build().new_agent(), addr }
    }

    /// The status and the text of a page.
    pub(crate) fn get(&self, path: &str) -> io::Result<(u16, String)> {
        whole(self.agent.get(format!("http://{}{path}", self.addr)).call())
    }

    /// The status and the text of the response.
    pub(crate) fn post(&self, path: &str, body: &str) -> io::Result<(u16, String)> {
        whole(self.agent.post(format!("http://{}{path}", self.addr)).send(body))
    }
}

fn whole(response: Result<Response<ureq::Body>, ureq::Error>) -> io::Result<(u16, String)> {
    let response = response.map_err(ureq::Error::into_io)?;
    Ok((response.status().as_u16(), io::read_to_string(response.into_body().into_reader())?))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn one_connection_serves_all_requests_and_any_status_is_an_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let link = HttpLink::new(listener.local_addr().unwrap(), Duration::from_secs(30));
        let server = std::thread::spawn(move || {
            let stream = listener.accept().unwrap().0;
            let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
            for response in [
                "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\nA: b\r\n\r\n",
                "503 No\r\nContent-Length: 4\r\n\r\nbusy",
            ] {
                lines.find(String::is_empty).unwrap();
                write!(&stream, "HTTP/1.1 {response}").unwrap();
            }
        });
        assert_eq!(link.post("/put", "{}\n").unwrap(), (200, "abc".into()));
        assert_eq!(link.get("/readyz").unwrap(), (503, "busy".into()));
        server.join().unwrap();
    }
}
