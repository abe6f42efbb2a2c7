//! The calls on sockets, translated for the simulated network. No byte of a node reaches a real one.

use std::net::SocketAddrV4;

use super::call::{CallContext, CallResult, NoResult};
use super::descriptors::{Direction, OpenKind};
use crate::model::network::SocketId;
use crate::model::time::{MICRO, NEVER, SECOND};

impl CallContext<'_> {
    pub(super) fn socket(&mut self, descriptor: u64) -> CallResult<SocketId> {
        match self.process.descriptors.get(descriptor)?.kind {
            OpenKind::Socket(id) => Ok(id),
            _ => Err(libc::ENOTSOCK.into()),
        }
    }

    fn add_socket(&mut self, id: SocketId, flags: u64) -> i64 {
        self.process.descriptors.add(OpenKind::Socket(id), flags as i32 & libc::SOCK_NONBLOCK)
    }

    /// Is `None` for another family than IPv4.
    fn load_address(&self, address: u64) -> CallResult<Option<SocketAddrV4>> {
        let [family, _, high, low, host @ ..] = self.load_words(address, 1)?[0].to_le_bytes();
        let found = SocketAddrV4::new(host.into(), u16::from_be_bytes([high, low]));
        Ok((i32::from(family) == libc::AF_INET).then_some(found))
    }

    /// Fills a buffer whose size stands at the address `len`, and puts the used size there.
    fn store_sized(&self, target: u64, len: u64, bytes: &[u8]) -> CallResult {
        if target != 0 {
            let used = self.store(target, &bytes[..bytes.len().min(self.load_int(len)? as usize)])?;
            self.store(len, &(used as u32).to_le_bytes())?;
        }
        Ok(0)
    }

    fn store_address(&self, target: u64, len: u64, address: SocketAddrV4) -> CallResult {
        let parts = [&[libc::AF_INET as u8, 0][..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]];
        self.store_sized(target, len, &parts.concat())
    }

    pub(super) fn open_socket(&mut self, family: i32, kind: u64) -> CallResult {
        if family != libc::AF_INET && family != libc::AF_UNIX {
            return Err(libc::EAFNOSUPPORT.into());
        }
        let id = self.network.open(self.hardware.address, kind as i32 & 0xf == libc::SOCK_STREAM);
        Ok(self.add_socket(id, kind))
    }

    pub(super) fn open_socket_pair(&mut self, flags: u64, target: u64) -> CallResult {
        let [first, second] = self.network.open_pair(self.hardware.address).map(|id| self.add_socket(id, flags));
        self.store_words(target, &[(first | second << 32) as u64])
    }

    /// Nodes and tests bind Unix names only to keep strangers off their ports, and a simulated machine has none.
    pub(super) fn bind(&mut self, id: SocketId, address: u64) -> CallResult {
        if let Some(address) = self.load_address(address)? {
            self.network.bind(id, address);
        }
        Ok(0)
    }

    pub(super) fn connect(&mut self, descriptor: u64, address: u64) -> CallResult {
        let (id, to) = (self.socket(descriptor)?, self.load_address(address)?.ok_or(libc::ENOENT)?);
        let progress = self.network.connect(self.now, id, to);
        match self.or_wait(descriptor, Direction::Out, 0, progress) {
            Err(NoResult::Fails(libc::EAGAIN)) => Err(libc::EINPROGRESS.into()),
            other => other.and(Ok(0)),
        }
    }

    pub(super) fn accept(&mut self, descriptor: u64, address: u64, len: u64, flags: u64) -> CallResult {
        let accepted = self.socket(descriptor).map(|id| self.network.accept(id))?;
        let id = self.or_wait(descriptor, Direction::In, 0, accepted)?;
        self.store_address(address, len, self.network.remote(id).unwrap_or(self.network.local(id)))?;
        Ok(self.add_socket(id, flags))
    }

    pub(super) fn socket_name(&mut self, descriptor: u64, target: u64, len: u64, of_peer: bool) -> CallResult {
        let id = self.socket(descriptor)?;
        let address = if of_peer { self.network.remote(id).ok_or(libc::ENOTCONN)? } else { self.network.local(id) };
        self.store_address(target, len, address)
    }

    pub(super) fn socket_option(&mut self, descriptor: u64, option: (i32, i32), target: u64, len: u64) -> CallResult {
        let id = self.socket(descriptor)?;
        let value = match option {
            (libc::SOL_SOCKET, libc::SO_ERROR) => self.network.take_error(id).unwrap_or(0).to_le_bytes().to_vec(),
            // Only `tcpi_bytes_acked` is filled in.
            (libc::SOL_TCP, libc::TCP_INFO) => {
                [&[0; 120][..], &self.network.bytes_delivered(id).to_le_bytes()].concat()
            }
            _ => return Err(NoResult::Unknown),
        };
        self.store_sized(target, len, &value)
    }

    /// Only the timeouts have an effect.
    pub(super) fn set_socket_option(&mut self, descriptor: u64, option: (i32, i32), value: u64) -> CallResult {
        let direction = match option {
            (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => Direction::In,
            (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => Direction::Out,
            _ => return Ok(0),
        };
        let time = self.load_words(value, 2).map(|it| it[0].saturating_mul(SECOND).saturating_add(it[1] * MICRO))?;
        self.process.descriptors.get(descriptor)?.timeouts[direction as usize] = if time == 0 { NEVER } else { time };
        Ok(0)
    }

    pub(super) fn send(&mut self, descriptor: u64, bytes: Vec<u8>, flags: u64, address: u64) -> CallResult {
        let (id, len) = (self.socket(descriptor)?, bytes.len());
        if address != 0 {
            let to = self.load_address(address)?.ok_or(libc::ENOENT)?;
            self.network.send_datagram(self.now, id, to, bytes);
            return Ok(len as i64);
        }
        let sent = self.network.send(self.now, id, &bytes);
        Ok(self.or_wait(descriptor, Direction::Out, flags, sent)? as i64)
    }

    pub(super) fn send_message(&mut self, descriptor: u64, header: u64, flags: u64) -> CallResult {
        match self.load_words(header, 6)?[..] {
            [address, _, vectors, count, _, 0] => self.send(descriptor, self.gather(vectors, count)?, flags, address),
            _ => Err(NoResult::Unknown),
        }
    }

    pub(super) fn receive(&mut self, [descriptor, target, most, flags, address, len]: [u64; 6]) -> CallResult {
        let id = self.socket(descriptor)?;
        let received = match flags as i32 & libc::MSG_PEEK {
            0 => self.network.receive(id, most as usize),
            _ => self.network.peek(id, most as usize).map(|bytes| (bytes, None)),
        };
        let (bytes, sender) = self.or_wait(descriptor, Direction::In, flags, received)?;
        if let Some(sender) = sender {
            self.store_address(address, len, sender)?;
        }
        self.store(target, &bytes)
    }
}
