//! Answers on the HTTP port while a node starts: 200 for `/healthz`, and 503 with the reason for all else.
//!
//! A thread does that, because cores that read their files run no turns. Its listener shares the port with those of the
//! cores, and closes after they have opened, so no connection is refused in between. It speaks no TLS, and answers one
//! request on each connection.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use gridkv_net::line::OneLine;
use rustix::event::{PollFd, PollFlags, poll};
use socket2::{Domain, SockRef, Socket, Type};

use crate::clients::http::{self, MAX_HEAD, Page, Parsed};
use crate::cluster::start_stage::StartStage;
use crate::config::{Config, TlsMode};

/// Most connections that wait for their request. A further one ends the oldest, so silent ones keep no probe out.
const MOST_WAITING: usize = 32;
const BACKLOG: i32 = 128;
/// How long the last connections may take to send their requests.
const LAST_REQUESTS: Duration = Duration::from_millis(100);
/// Pause after an error of the system, and between two looks at the last connections.
const PAUSE: Duration = Duration::from_millis(5);

/// The thread. Dropping this ends it, and closes its listener.
pub(crate) struct StartProbes {
    end: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl StartProbes {
    pub(crate) fn open(addr: SocketAddr, config: &Config, stage: Arc<StartStage>) -> io::Result<StartProbes> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        socket.listen(BACKLOG)?;
        let (end, ended) = UnixStream::pair()?;
        let server = ProbeServer { stage, is_open: config.tls_mode() != TlsMode::Required, waiting: VecDeque::new() };
        let thread = thread::Builder::new().name(format!("{}-probes", config.thread_name));
        Ok(StartProbes { end, thread: Some(thread.spawn(move || server.run(socket.into(), &ended))?) })
    }
}

impl Drop for StartProbes {
    fn drop(&mut self) {
        let _ = self.end.shutdown(Shutdown::Both);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct ProbeServer {
    stage: Arc<StartStage>,
    /// Whether clients without TLS may learn about other nodes.
    is_open: bool,
    /// Connections with their input so far, the oldest first.
    waiting: VecDeque<(TcpStream, Vec<u8>)>,
}

impl ProbeServer {
    fn run(mut self, listener: TcpListener, ended: &UnixStream) {
        while !self.wait(&listener, ended) {
            self.accept(&listener);
            self.serve();
        }
        self.accept(&listener);
        // A child that the application is starting may hold a copy of the descriptor.
        let _ = SockRef::from(&listener).shutdown(Shutdown::Both);
        drop(listener);
        let until = Instant::now() + LAST_REQUESTS;
        while !self.waiting.is_empty() && Instant::now() < until {
            thread::sleep(PAUSE);
            self.serve();
        }
    }

    /// Waits for any socket. Returns whether the start is over.
    fn wait(&self, listener: &TcpListener, ended: &UnixStream) -> bool {
        let all = [ended.as_fd(), listener.as_fd()].into_iter().chain(self.waiting.iter().map(|(it, _)| it.as_fd()));
        let mut watched = Vec::from_iter(all.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        if poll(&mut watched, None).is_err() {
            thread::sleep(PAUSE);
        }
        !watched[0].revents().is_empty()
    }

    fn accept(&mut self, listener: &TcpListener) {
        for _ in 0..MOST_WAITING {
            match listener.accept().and_then(|(stream, _)| stream.set_nonblocking(true).map(|()| stream)) {
                Ok(stream) => self.waiting.push_back((stream, Vec::new())),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => return thread::sleep(PAUSE),
            }
            if self.waiting.len() > MOST_WAITING {
                self.waiting.pop_front();
            }
        }
    }

    fn serve(&mut self) {
        let mut bytes = [0; MAX_HEAD];
        self.waiting.retain_mut(|(stream, input)| {
            match stream.read(&mut bytes) {
                Ok(0) => return false,
                Ok(count) => input.extend_from_slice(&bytes[..count]),
                Err(error) => return matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
            }
            let Some(reply) = reply(input, &self.stage.reason(self.is_open)) else { return true };
            // It fits the empty buffer of a socket.
            let _ = stream.write_all(reply.as_bytes());
            false
        });
    }
}

/// The reply, if the request is complete. A browser asks again until the node has started.
fn reply(input: &[u8], reason: &str) -> Option<String> {
    let Parsed::Request(request) = http::parse(input) else { return None };
    let (status, body) = match request.page {
        Page::Health => ("200 OK", "ok\n".to_owned()),
        _ => ("503 Service Unavailable\r\nRefresh: 1", format!("not ready: {}\n", OneLine(reason))),
    };
    Some(format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\
         Cache-Control: no-store\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if request.head_only { "" } else { &body }
    ))
}
