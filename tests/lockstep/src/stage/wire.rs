//! A client's TCP connection in the simulated network. It knows no protocol.

use std::net::SocketAddrV4;
use std::rc::Rc;

use super::shared::Stage;
use crate::model::network::SocketId;
use crate::model::time::{NEVER, Nanos};
use crate::scenario::{CLIENT_HOST, host};

/// Dropping it closes the connection.
pub(crate) struct Wire {
    stage: Rc<Stage>,
    socket: SocketId,
    pub(crate) output: Vec<u8>,
    pub(crate) input: Vec<u8>,
    pub(crate) has_ended: bool,
}

impl Wire {
    pub(crate) async fn open(stage: &Rc<Stage>, node: usize, port: u16) -> Option<Wire> {
        let socket = stage.simulation.world().network.open(CLIENT_HOST, true);
        let wire = Wire { stage: stage.clone(), socket, output: Vec::new(), input: Vec::new(), has_ended: false };
        loop {
            let now = stage.now();
            let progress = stage.simulation.world().network.connect(now, socket, SocketAddrV4::new(host(node), port));
            if progress != Err(libc::EAGAIN) {
                return progress.ok().map(|()| wire);
            }
            stage.simulation.wait(Some(socket), NEVER).await;
        }
    }

    pub(super) fn has_got_end(&self) -> bool {
        self.stage.simulation.world().network.has_got_end(self.socket)
    }

    /// Sends as much output as the window takes. An error shows when the input ends.
    pub(super) fn flush(&mut self) {
        let now = self.stage.now();
        let sent = self.stage.simulation.world().network.send(now, self.socket, &self.output);
        self.output.drain(..sent.unwrap_or(0));
    }

    /// Sends output until more input comes. Returns false at the deadline, and at the end of the connection.
    pub(crate) async fn fill(&mut self, deadline: Nanos) -> bool {
        while !self.has_ended {
            self.flush();
            let received = self.stage.simulation.world().network.receive(self.socket, usize::MAX);
            match received {
                Ok((bytes, _)) if !bytes.is_empty() => {
                    self.input.extend(bytes);
                    return true;
                }
                Err(libc::EAGAIN) if self.stage.now() >= deadline => break,
                Err(libc::EAGAIN) => self.stage.simulation.wait(Some(self.socket), deadline).await,
                _ => self.has_ended = true,
            }
        }
        false
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        let now = self.stage.now();
        self.stage.simulation.world().network.close(now, self.socket);
    }
}
