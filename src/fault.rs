//! Injects faults: a request that panics, and a node that freezes during the switch to the replicated log. Compiled
//! into test builds only.

use std::sync::Once;

use gridkv_cluster::map::{Map, ReplicationMode};
use signal_hook::consts::SIGSTOP;
use signal_hook::low_level::raise;

/// An argument that begins with these bytes makes its request panic halfway.
pub(crate) const PANIC: &[u8] = b"\0gridkv: panic here\0";

/// Panics if one of the arguments asks for it.
pub(crate) fn maybe_panic(args: &[&[u8]]) {
    assert!(!args.iter().any(|arg| arg.starts_with(PANIC)), "a fault was injected");
}

/// Stops the process, once, if `FREEZE_IN_STAGE` names the map's stage of the switch, or is `log` and the map has that.
pub(crate) fn maybe_freeze(map: &Map) {
    static FREEZE: Once = Once::new();
    let stage =
        map.switch.stage.map(|stage| stage.name()).or((map.replication == ReplicationMode::Log).then_some("log"));
    if stage.is_some() && std::env::var("FREEZE_IN_STAGE").ok().as_deref() == stage {
        // A signal to the process goes to its main thread, and this one would run on until that is scheduled.
        FREEZE.call_once(|| raise(SIGSTOP).expect("a thread may signal itself"));
    }
}
