//! The calls that take any kind of descriptor: `read`, `write`, `close`, `fcntl` and `ioctl`.

use super::call::{CallContext, CallResult, NoResult};
use super::descriptors::{Direction, OpenKind};
use crate::model::disk::FileEdit;
use crate::model::network::READABLE;

impl CallContext<'_> {
    pub(super) fn read(&mut self, descriptor: u64, target: u64, most: u64) -> CallResult {
        let file = self.process.descriptors.get(descriptor)?;
        match file.kind {
            OpenKind::Socket(_) => self.receive([descriptor, target, most, 0, 0, 0]),
            OpenKind::Poller => Err(libc::EINVAL.into()),
            OpenKind::Counter(0) => self.or_wait(descriptor, Direction::In, 0, Err(libc::EAGAIN)),
            OpenKind::Counter(count) => {
                file.kind = OpenKind::Counter(0);
                self.store(target, &count.to_le_bytes())
            }
            OpenKind::File { position, .. } => {
                let len = self.read_at(descriptor, target, most, position)?;
                self.seek(descriptor, len, libc::SEEK_CUR).and(Ok(len))
            }
        }
    }

    pub(super) fn write(&mut self, descriptor: u64, bytes: Vec<u8>) -> CallResult {
        let (descriptors, len) = (&mut self.process.descriptors, bytes.len() as i64);
        if matches!(descriptor as i32, libc::STDOUT_FILENO | libc::STDERR_FILENO) {
            match self.process.outputs[descriptor as u32 as usize - 1] {
                Some(id) => {
                    let at = self.hardware.disk.file(id).content.len();
                    self.hardware.disk.edit(self.hardware.clock.wall(self.now), id, FileEdit::Write { at, bytes });
                }
                None => self.hardware.log.extend(bytes),
            }
            return Ok(len);
        }
        let file = descriptors.get(descriptor)?;
        match &mut file.kind {
            OpenKind::Socket(_) => self.send(descriptor, bytes, 0, 0),
            OpenKind::Poller => Err(libc::EINVAL.into()),
            OpenKind::Counter(count) => {
                *count = count.saturating_add(u64::from_le_bytes(*bytes.first_chunk().ok_or(libc::EINVAL)?));
                descriptors.on_change(descriptors.find(descriptor)?, READABLE, self.scheduler);
                Ok(8)
            }
            OpenKind::File { .. } => {
                let whence = if file.flags & libc::O_APPEND == 0 { libc::SEEK_CUR } else { libc::SEEK_END };
                let at = (self.seek(descriptor, len, whence)? - len) as usize;
                self.edit(descriptor, FileEdit::Write { at, bytes })
            }
        }
    }

    pub(super) fn close(&mut self, descriptor: u64) -> CallResult {
        if let Some(socket) = self.process.descriptors.close(descriptor)? {
            self.network.close(self.now, socket);
        }
        Ok(0)
    }

    pub(super) fn fcntl(&mut self, descriptor: u64, command: i32, argument: i32) -> CallResult {
        let descriptors = &mut self.process.descriptors;
        let (id, flags) = (descriptors.find(descriptor)?, &mut descriptors.get(descriptor)?.flags);
        match command {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => return Ok(descriptors.duplicate(id)),
            libc::F_GETFL => return Ok(i64::from(*flags)),
            libc::F_SETFL => *flags = argument,
            libc::F_GETFD | libc::F_SETFD => {}
            _ => return Err(NoResult::Unknown),
        }
        Ok(0)
    }

    pub(super) fn ioctl(&mut self, descriptor: u64, request: u64, argument: u64) -> CallResult {
        match request as libc::Ioctl {
            _ if descriptor as i32 <= libc::STDERR_FILENO => Err(libc::ENOTTY.into()),
            libc::FIONBIO => {
                let flag = if self.load_int(argument)? == 0 { 0 } else { libc::O_NONBLOCK };
                let flags = &mut self.process.descriptors.get(descriptor)?.flags;
                *flags = *flags & !libc::O_NONBLOCK | flag;
                Ok(0)
            }
            libc::TIOCOUTQ => {
                let bytes = self.socket(descriptor).map(|id| self.network.bytes_in_flight(id))?;
                self.store(argument, &(bytes as u32).to_le_bytes()).and(Ok(0))
            }
            _ => Err(NoResult::Unknown),
        }
    }
}
