//! The connection to the node that a backup is read from: `DUMPALL`, and the report for monitoring.
//!
//! Not here: the other end (`commands/dumps` of the library).

use std::io::BufReader;
use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_net::feed::{FeedReply, read_reply};
use serde::Deserialize;

use crate::client::{self, ANSWER_PATIENCE, GIVE_AUTHORITY, GIVE_PASSWORD, NodeAccess, NodeStream};
use crate::refusal::Refusal;
use crate::server::ServerFault;

/// The form of the reply that this program reads, and the last moment that has a name.
const FORMAT: u32 = 1;
const LAST_MOMENT: Millis = 253_402_300_799_000;
/// For a reply that takes no work.
const SHORT_PATIENCE: Duration = Duration::from_secs(5);
const RIGHTS: &str = "the user needs the rules +dumpall +toolreport %R~*";

/// What a node says first.
#[derive(Deserialize)]
pub(super) struct DumpHead {
    format: u32,
    pub(super) source: String,
    /// How often its shards have lost data, or may have.
    pub(super) losses: u64,
    pub(super) made: Millis,
    /// About how many.
    pub(super) keys: u64,
}

/// A reply to `DUMPALL` while it arrives.
pub(super) struct DumpSource<'a> {
    access: &'a NodeAccess,
    node: BufReader<NodeStream>,
}

impl<'a> DumpSource<'a> {
    /// Has the node take the moment. Returns the head and the catalog, too.
    pub(super) fn open(access: &'a NodeAccess) -> Result<(DumpSource<'a>, DumpHead, Vec<u8>), ServerFault> {
        let mut source = DumpSource { access, node: access.connect().map_err(ServerFault::Passing)? };
        client::send(&mut source.node, &["DUMPALL"])
            .map_err(|error| ServerFault::Passing(access.unreachable(error)))?;
        let head = source.next_page()?.and_then(|head| serde_json::from_slice::<DumpHead>(&head).ok());
        let head =
            head.filter(|head| head.format == FORMAT && head.made <= LAST_MOMENT).ok_or_else(|| source.garbled())?;
        let catalog = source.next_page()?.ok_or_else(|| source.garbled())?;
        Ok((source, head, catalog))
    }

    pub(super) fn garbled(&self) -> ServerFault {
        let message = format!("the reply of {} cannot be read", self.access.node);
        ServerFault::lasting(message, "use a gridkv-node that is as new as that node")
    }

    /// `None` after the last page.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<u8>>, ServerFault> {
        match read_reply(&mut self.node).map_err(|error| ServerFault::Passing(self.access.unreachable(error)))? {
            FeedReply::Value(Some(page)) => Ok(Some(page)),
            FeedReply::Done => Ok(None),
            FeedReply::Error(text) => Err(self.refused(&text)),
            _ => Err(self.garbled()),
        }
    }

    fn refused(&self, text: &str) -> ServerFault {
        let refusal = Refusal::new(format!("{}: {}", self.access.node, client::refused(text)));
        ServerFault::Lasting(match text.split(' ').next().unwrap_or_default() {
            _ if text.contains("TLS only") => refusal.with_hint(GIVE_AUTHORITY),
            "NOAUTH" => refusal.with_hint(GIVE_PASSWORD),
            "NOPERM" => refusal.with_hint(RIGHTS),
            "ERR" if text.starts_with("ERR unknown command") => refusal.with_hint(
                "that is no GridKV, or an older one: upgrade it, or use `gridkv-node admin backup` or `export`",
            ),
            "ERR" | "MISCONF" | "DENIED" if !text.contains("is stopping") && !text.contains("max number") => refusal,
            _ => return ServerFault::Passing(refusal.with_hint("`gridkv-node admin status` says what to do")),
        })
    }
}

/// Fails unless a server answers there. It gets little time if another one can be asked.
pub(super) fn probe(access: &NodeAccess, has_others: bool) -> Result<(), ServerFault> {
    let node = access.connect_with(if has_others { SHORT_PATIENCE } else { ANSWER_PATIENCE });
    let answer = node.and_then(|mut node| client::ask(&mut node, &["PING"]).map_err(|error| access.unreachable(error)));
    answer.map(drop).map_err(ServerFault::Passing)
}

/// Tells the cluster the moment of a backup, or 0, and after how many milliseconds that is overdue.
pub(super) fn report(nodes: &[NodeAccess], made: Millis, overdue_after: Option<Millis>) -> Result<(), Refusal> {
    let words = ["TOOLREPORT", "BACKUP", &made.to_string(), &overdue_after.map_or("KEEP".into(), |ms| ms.to_string())];
    let tell = |access: &NodeAccess| match client::ask(&mut access.connect_with(SHORT_PATIENCE)?, &words) {
        Ok(FeedReply::Error(text)) => Err(client::refused(&text)),
        reply => reply.map(drop).map_err(|error| access.unreachable(error)),
    };
    nodes[1..].iter().fold(tell(&nodes[0]), |told, next| told.or_else(|_| tell(next)))
}
