//! Which orders of a Redis Sentinel a node obeys, and how its own Sentinel port refuses a command.
//!
//! A Sentinel that watches the node's primary takes the node for one of its replicas, and never forgets it. It orders:
//!
//! ```text
//!   CLIENT SETNAME sentinel-1a2b3c4d-cmd
//!   MULTI · SLAVEOF host port, or NO ONE · CONFIG REWRITE · CLIENT KILL TYPE normal · CLIENT KILL TYPE pubsub · EXEC
//! ```
//!
//! It may send a node that follows to another primary. It may not make a node follow, which would wipe what was written
//! since the switch, and not promote one, which can feed no replica. It repeats such an order for
//! ever, so the whole transaction is refused: else all clients would be closed each time.

use gridkv_engine::command::Spec;

use crate::request::packed::QueuedCommand;

const FOLLOWS_NOBODY: &str = "ERR this node follows nobody, and a Sentinel may not replace its data: make the Sentinel \
                              forget it (SENTINEL RESET, or REMOVE)";
const NO_PROMOTION: &str = "ERR a Sentinel may not promote this node: it feeds no replicas";

/// The error for a command that the Sentinel port lacks. Clients match its beginning.
#[cold]
pub(super) fn unknown_at_port(spec: &Spec) -> String {
    format!(
        "ERR unknown command '{}', because this port is a Sentinel; SENTINEL MASTERS names the address for data",
        spec.name.replace('|', " ")
    )
}

/// Whether a Sentinel gives its connection this name.
pub fn is_name(name: &str) -> bool {
    name.starts_with("sentinel-") && name.ends_with("-cmd")
}

/// Why a Sentinel may not send this `REPLICAOF`, if so.
pub fn refusal(args: &[impl AsRef<[u8]>], follows: bool) -> Option<&'static str> {
    let is = |at: usize, word: &[u8]| args.get(at).is_some_and(|arg| arg.as_ref().eq_ignore_ascii_case(word));
    match is(1, b"no") && is(2, b"one") {
        true => Some(NO_PROMOTION),
        false => (!follows).then_some(FOLLOWS_NOBODY),
    }
}

/// The same for a transaction of any client. A Sentinel whose user may not set a name is known by its commands.
pub(super) fn refusal_of_queue(name: &str, queue: &[QueuedCommand], follows: bool) -> Option<&'static str> {
    let order = queue.iter().find(|step| matches!(step.spec.name, "slaveof" | "replicaof"))?;
    let has = |command| queue.iter().any(|step| step.spec.name == command);
    refusal(&order.args, follows).filter(|_| is_name(name) || has("config|rewrite") && has("client|kill"))
}
