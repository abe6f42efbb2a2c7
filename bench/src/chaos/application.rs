//! An application that embeds a node in memory, and takes the place of `gridkv-node` in `chaos --embedded`.
//!
//! Not here: how clients have it call the crate ([`crate::servers::door`]).

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use gridkv::config::table::{ProcessConfig, SETTINGS};
use gridkv::{Blocking, Builder, Config, Error};

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::servers::door::LONGEST;

/// While some wait for the cluster, the others go on with their caches.
const THREADS: usize = 3;
const LOOK: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Args)]
pub(crate) struct ApplicationArgs {
    /// Those of gridkv-node
    #[arg(allow_hyphen_values = true)]
    flags: Vec<String>,
}

fn builder_of(flags: &[String]) -> Result<Builder, RunFailure> {
    let (mut told, mut seeds, mut words) = (ProcessConfig::default(), Vec::new(), flags.iter().map(String::as_str));
    while let Some(word) = words.next() {
        let (flag, value) = word.split_once('=').map_or((word, None), |(flag, value)| (flag, Some(value)));
        let setting = SETTINGS.iter().find(|it| it.flag().trim_start_matches('-') == flag.trim_start_matches('-'));
        let value = value.or_else(|| if setting.is_some_and(|it| it.is_switch()) { Some("yes") } else { words.next() });
        match (setting, value) {
            (_, Some(seed)) if flag == "--seed" => seeds.push(seed),
            (Some(setting), Some(value)) => setting.set(&mut told, value).map_err(Error::from)?,
            _ => return Err(RunFailure::Usage(format!("an embedded node does not take {word}"))),
        }
    }
    let builder = Builder::from_config(Config { cluster: Some(told.cluster), ..told.node });
    // The networks of `chaos` are closed.
    Ok(told.peer_listen.into_iter().fold(builder, Builder::peer_listen).seeds(seeds).insecure())
}

fn answer(db: &Blocking, call: &[u8]) -> Vec<u8> {
    let result = match call.iter().position(|&byte| byte == b' ') {
        Some(at) => db.set(&call[..at], &call[at + 1..]).map(|()| b"+".to_vec()),
        None => db.get(call).map(|value| value.map_or(b"_".to_vec(), |value| [b"$", &value[..]].concat())),
    };
    result.unwrap_or_else(|error| match error {
        Error::Reply(text) => format!("-{text}").into(),
        error => format!("-UNKNOWN {error}").into(),
    })
}

/// Serves until it is told to stop.
pub(crate) fn run(args: &ApplicationArgs) -> Result<(), RunFailure> {
    let db = builder_of(&args.flags)?.start()?;
    let addr = db.resp_addr().ok_or_else(|| RunFailure::Usage("an embedded node needs --listen".into()))?;
    let socket = Arc::new(UdpSocket::bind(addr).map_err(RunFailure::io(format!("opening {addr}")))?);
    for (db, socket) in (0..THREADS).map(|_| (db.blocking(), socket.clone())) {
        std::thread::spawn(move || {
            let mut bytes = [0; LONGEST];
            loop {
                let Ok((len @ 8.., client)) = socket.recv_from(&mut bytes) else { continue };
                // A client that gets no reply counts its call as unknown.
                let _ = socket.send_to(&[&bytes[..8], &answer(&db, &bytes[8..len])].concat(), client);
            }
        });
    }
    while !interrupt::requested() {
        std::thread::sleep(LOOK);
    }
    Ok(db.blocking().close()?)
}
