//! A reader of the change feed, which goes on at the next node after an error, and now and then asks for a new copy.
//!
//! It makes the nodes keep views and backlogs, and drops what it reads.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{RECOVERY, REPLY};
use crate::load::collections::encoded;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

/// How long the reader follows the changes before it begins a new copy.
const FOLLOWS: Duration = Duration::from_secs(60);
const AFTER_ERROR: Duration = Duration::from_millis(100);

/// What the reader has got.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FeedProgress {
    pub(super) batches: u64,
    pub(super) errors: u64,
    /// Whether it had all changes at its end.
    pub(super) is_current: bool,
}

/// Reads until `stop` is set, and then until it has all changes or gives up.
pub(super) fn read(nodes: &[SocketAddr], stop: &AtomicBool) -> FeedProgress {
    let (mut progress, mut cursor, mut link) = (FeedProgress::default(), "0".to_owned(), None);
    let (mut copied_at, mut stopped_at) = (Instant::now(), None);
    loop {
        if stop.load(Ordering::Relaxed) && stopped_at.get_or_insert_with(Instant::now).elapsed() > RECOVERY {
            return progress;
        }
        if link.is_none() {
            link = PipelinedLink::connect(nodes[progress.errors as usize % nodes.len()], REPLY).ok();
        }
        let Some([next, state]) = link.as_mut().and_then(|link| next_batch(link, &cursor)) else {
            (link, progress.errors) = (None, progress.errors + 1);
            std::thread::sleep(AFTER_ERROR);
            continue;
        };
        (cursor, progress.batches) = (next, progress.batches + 1);
        match state.as_str() {
            "current" if stopped_at.is_some() => return FeedProgress { is_current: true, ..progress },
            "copying" => copied_at = Instant::now(),
            _ if stopped_at.is_none() && copied_at.elapsed() > FOLLOWS => cursor = "0".to_owned(),
            _ => {}
        }
    }
}

/// The next cursor, and the state.
fn next_batch(link: &mut PipelinedLink, cursor: &str) -> Option<[String; 2]> {
    let mut head = Vec::new();
    link.send(&encoded(&format!("CHANGES {cursor} BLOCK 200"))).ok()?;
    let keep = |string: &[u8]| head.extend((head.len() < 2).then(|| String::from_utf8_lossy(string).into_owned()));
    matches!(link.receive(keep).ok()?, ReplyOutline::Strings(_)).then(|| head.try_into().ok())?
}
