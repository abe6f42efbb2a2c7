//! A Valkey primary with its replicas, beside which a cluster is measured.

use std::net::SocketAddr;
use std::time::Duration;

use crate::figures::failure::RunFailure;
use crate::servers::child::{ChildServer, ServerRecipe, find};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::pin;
use crate::servers::scratch::ScratchFolder;

/// They end when this is dropped.
pub(crate) struct ValkeyServers {
    servers: Vec<ChildServer>,
    _files: ScratchFolder,
}

impl ValkeyServers {
    /// Whether there is a program to start. If not, it tells the user that the comparison is skipped.
    pub(crate) fn is_installed() -> bool {
        let tell =
            |_: &RunFailure| eprintln!("gridkv-bench: skipped: valkey-server is not in PATH; install it to compare");
        find("valkey-server").inspect_err(tell).is_ok()
    }

    /// Starts so many, with an append-only file if there is an `fsync`. The kernel places them: the primary has most of
    /// the work.
    pub(crate) fn start(copies: u8, fsync: Option<&str>) -> Result<ValkeyServers, RunFailure> {
        let (files, cpus) = (ScratchFolder::named(&std::env::temp_dir(), "valkey")?, pin::allowed()?);
        let mut servers: Vec<ChildServer> = Vec::new();
        for at in 0..copies {
            let dir = files.folder(&at.to_string())?.display().to_string();
            let mut flags = vec!["--dir".into(), dir, "--repl-diskless-sync-delay".into(), "0".into()];
            if let Some(fsync) = fsync {
                let fsync = if fsync == "always" { "always" } else { "everysec" };
                flags.extend(["--appendonly", "yes", "--appendfsync", fsync].map(String::from));
            }
            if let Some(primary) = servers.first().map(|primary| primary.addr) {
                flags.extend(["--replicaof".into(), primary.ip().to_string(), primary.port().to_string()]);
            }
            servers.push(ChildServer::start(&ServerRecipe::other("valkey", 1)?.with_flags(flags), &cpus)?);
        }
        servers[0].wait_until(|addr| is_followed(addr, copies - 1))?;
        Ok(ValkeyServers { servers, _files: files })
    }

    pub(crate) fn primary(&self) -> SocketAddr {
        self.servers[0].addr
    }

    /// That of all so far.
    pub(crate) fn cpu_time(&self) -> Result<Duration, RunFailure> {
        self.servers.iter().map(ChildServer::cpu_time).sum()
    }
}

/// Whether so many replicas confirm a write.
fn is_followed(primary: SocketAddr, replicas: u8) -> bool {
    let confirmed = ServerLink::connect(primary, Duration::from_secs(1)).and_then(|mut link| {
        link.call(&[b"SET", b"followed", b"yes"])?;
        link.call(&[b"WAIT", replicas.to_string().as_bytes(), b"100"])
    });
    confirmed.is_ok_and(|count| count == ServerAnswer::Number(replicas.into()))
}
