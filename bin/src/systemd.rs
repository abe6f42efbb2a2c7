//! Tells systemd when the node is ready (`Type=notify`, see sd_notify(3)).
//!
//! Ready means what `/readyz` means, so `systemctl restart` returns when the node has its copies again. Without
//! `NOTIFY_SOCKET` nothing happens.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use futures_lite::future::block_on;
use gridkv::GridKv;

/// Starts a thread that waits until the node is ready, if systemd wants to know.
pub(crate) fn tell_when_ready(db: &GridKv) {
    let (Some(socket), db) = (std::env::var_os("NOTIFY_SOCKET"), db.clone()) else { return };
    std::thread::spawn(move || {
        if block_on(db.ready()).is_ok()
            && let Err(error) = send(&socket, b"READY=1")
        {
            tracing::warn!(?socket, %error, "systemd cannot be told that this node is ready");
        }
    });
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}
