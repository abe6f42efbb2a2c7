//! A Unix socket that clients on this machine connect to: its file, and the one listener that all cores accept on.
//!
//! Whoever may write the file may connect. Nobody can before the file has its permissions, because the socket listens
//! only afterwards. A file that is in the way is removed only if it is a socket on which nobody listens.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};

/// Connections waiting to be accepted.
const BACKLOG: i32 = 1024;
/// How long to wait for another process that makes a socket in the same directory.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);

/// A listening Unix socket. Its file is removed when this is dropped.
#[derive(Debug)]
pub struct LocalSocket {
    socket: Socket,
    path: PathBuf,
    /// Device and inode of the file, which a successor may have replaced by now.
    file: (u64, u64),
}

impl LocalSocket {
    /// Listens at `path`, with the permissions `mode`.
    ///
    /// # Errors
    /// [`ErrorKind::AddrInUse`]: another process listens there. [`ErrorKind::AlreadyExists`]: something else has that
    /// name. Otherwise the system's error.
    pub fn bind(path: &Path, mode: u32) -> io::Result<LocalSocket> {
        let (addr, socket) = (SockAddr::unix(path)?, Socket::new(Domain::UNIX, Type::STREAM, None)?);
        let _alone = lock_directory(path);
        if let Ok(found) = fs::symlink_metadata(path) {
            if !found.file_type().is_socket() {
                return Err(io::Error::new(ErrorKind::AlreadyExists, "it exists, and is not a socket"));
            }
            remove_if_stale(path, &addr)?;
        }
        socket.bind(&addr)?;
        // The process may change its directory.
        let local = LocalSocket { socket, path: std::path::absolute(path)?, file: identity(path)? };
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        local.socket.listen(BACKLOG)?;
        Ok(local)
    }

    /// The path of its file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Another descriptor of the listener.
    pub(super) fn duplicate(&self) -> io::Result<Socket> {
        self.socket.try_clone()
    }
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|found| found == self.file) {
            // If it stays, the next start removes it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A socket that is bound and does not listen yet looks stale, so nodes that start together take turns. Without the
/// lock it goes on all the same: anybody who may read the directory could hold it.
fn lock_directory(path: &Path) -> Option<File> {
    let directory = File::open(std::path::absolute(path).ok()?.parent()?).ok()?;
    let until = Instant::now() + LOCK_PATIENCE;
    while matches!(directory.try_lock(), Err(TryLockError::WouldBlock)) && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(1));
    }
    Some(directory)
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

fn remove_if_stale(path: &Path, addr: &SockAddr) -> io::Result<()> {
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // A listener that accepts nothing would keep a blocking one waiting.
    probe.set_nonblocking(true)?;
    match probe.connect(addr) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::new(ErrorKind::AddrInUse, "another process listens there")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn of_those_that_start_together_one_gets_the_path() {
        let path = std::env::temp_dir().join(format!("gridkv-race-{}", std::process::id()));
        let start = std::sync::Barrier::new(4);
        for round in 0..2000 {
            let bind = || {
                start.wait();
                LocalSocket::bind(&path, 0o700)
            };
            let made =
                std::thread::scope(|threads| [(); 4].map(|()| threads.spawn(bind)).map(|one| one.join().unwrap()));
            assert_eq!(made.iter().flatten().count(), 1, "round {round}: {made:?}");
        }
    }

    #[test]
    fn only_a_socket_that_nobody_listens_on_is_replaced() {
        let path = std::env::temp_dir().join(format!("gridkv-local-{}", std::process::id()));
        fs::write(&path, "precious").unwrap();
        assert_eq!(LocalSocket::bind(&path, 0o700).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"precious");
        fs::remove_file(&path).unwrap();

        let other = UnixListener::bind(&path).unwrap();
        assert_eq!(LocalSocket::bind(&path, 0o700).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(other);
        let first = LocalSocket::bind(&path, 0o660).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o660);

        fs::remove_file(&path).unwrap();
        let second = LocalSocket::bind(&path, 0o700).unwrap();
        drop(first);
        UnixStream::connect(&path).expect("a socket that ends leaves the file of its successor alone");
        drop(second);
        assert!(!path.exists());
    }
}
