//! What a command or a transaction does to replicated data, and on which keys. Pure.

use std::collections::BTreeSet;

use gridkv_engine::command::{self, CommandId, Flags, Property, Spec};
use gridkv_net::frame::{Frame, FrameKind};
use gridkv_net::request::Request;
use gridkv_net::request::packed::{Transaction, WatchedState};

/// Most keys of one request in a leaderless cluster.
const MAX_KEYS: usize = gridkv_cluster::leaderless::coordinator::MAX_JOINED;
pub(super) const CROSS_SLOT: &str =
    "CROSSSLOT Keys in request don't hash to the same slot; a hash tag {...} puts them together";

/// Calls `each` with the keys of a request, watched ones included.
#[inline]
pub(super) fn each_key(request: &Request<'_>, each: &mut (impl FnMut(&[u8]) + ?Sized)) {
    match *request {
        Request::Get(key) | Request::Set(key, ..) | Request::Delete(key) | Request::Version(key) => each(key),
        Request::Command(spec, args, _) => spec.keys(args).for_each(|at| each(args[at])),
        Request::Exec(packed, _) => {
            Transaction::read(packed).iter().flat_map(Transaction::watched).for_each(|watched| each(watched.key));
            Transaction::each_command(packed, |spec, args| spec.keys(args).for_each(|at| each(args[at])));
        }
    }
}

pub(super) fn sets_expiry(request: &Request<'_>) -> bool {
    match *request {
        Request::Command(spec, args, _) => spec.sets_expiry(args),
        Request::Exec(packed, _) => Transaction::read(packed).is_ok_and(|all| all.any(Spec::sets_expiry)),
        _ => false,
    }
}

/// How a command depends on the data, and where it therefore runs under leaderless replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandClass {
    /// It only reads. It runs on any node, on values from as many replicas as the client wants.
    Read,
    /// Its writes do not depend on present values. It runs on any node, without reading.
    Blind,
    /// It deletes what it finds, or checks that no watched key has changed, and may run twice without harm. It
    /// runs on any node, on values from a quorum.
    Loose,
    /// Its result depends on the values it finds. It runs at the shard's orderer.
    Ordered,
}

/// Decides how a command runs, and on which keys.
pub(super) fn plan<'f>(frame: &Frame<'f>) -> Result<(CommandClass, Vec<&'f [u8]>), String> {
    let mut args = Vec::new();
    if frame.kind == FrameKind::Exec {
        let (class, keys) = transaction(frame.payload)?;
        let why = || format!("ERR a transaction in a cluster may name at most {MAX_KEYS} keys: send it in parts");
        return if keys.len() <= MAX_KEYS { Ok((class, keys)) } else { Err(why()) };
    }
    let args = frame.args(&mut args).map_err(|error| format!("ERR {error}"))?;
    let spec = command::by_id(CommandId(frame.head.spec)).ok_or("ERR unknown command number")?;
    fits(spec, args)?;
    Ok((class(spec, args), distinct_keys(spec, args)?))
}

/// The keys of a command, unless they are too many.
fn distinct_keys<'f>(spec: &Spec, args: &[&'f [u8]]) -> Result<Vec<&'f [u8]>, String> {
    let mut keys = BTreeSet::new();
    if spec.keys(args).any(|at| keys.insert(args[at]) && keys.len() > MAX_KEYS) {
        return Err(format!(
            "ERR a command in a cluster may name at most {MAX_KEYS} keys of one core: send it in parts"
        ));
    }
    Ok(keys.into_iter().collect())
}

/// Checks a command's arguments. Sessions check them first, but a peer may not have.
pub(super) fn fits(spec: &Spec, args: &[&[u8]]) -> Result<(), String> {
    let refusal = match spec.accepts(args.len()) {
        true if spec.first_key == 0 => None,
        true => command::CommandRefusal::keyless(spec, args),
        false => Some(command::CommandRefusal::arity(spec)),
    };
    refusal.map_or(Ok(()), |refusal| Err(refusal.text().to_owned()))
}

/// As [`plan`], for a packed transaction.
pub(super) fn transaction(payload: &[u8]) -> Result<(CommandClass, Vec<&[u8]>), String> {
    let packed = Transaction::read(payload)?;
    let mut keys: BTreeSet<&[u8]> = packed.watched().map(|watched| watched.key).collect();
    let (watches, mut only_reads) = (!keys.is_empty(), true);
    packed.try_each(|spec, args| {
        fits(spec, args)?;
        keys.extend(spec.keys(args).map(|at| args[at]));
        only_reads &= class(spec, args) == CommandClass::Read;
        Ok::<_, String>(())
    })?;
    let class = match () {
        _ if !only_reads => CommandClass::Ordered,
        // Only the primary has permits.
        _ if packed.watched().any(|it| matches!(it.state, WatchedState::Permit(..))) => CommandClass::Ordered,
        _ if watches => CommandClass::Loose,
        _ => CommandClass::Read,
    };
    Ok((class, keys.into_iter().collect()))
}

pub(super) fn class(spec: &Spec, args: &[&[u8]]) -> CommandClass {
    // A read waits for the uncommitted changes of its own keys only, and the keys of a pattern are not known.
    if !spec.flags.contains(Flags::WRITE) && spec.key_pattern(args).is_none() {
        return CommandClass::Read;
    }
    match () {
        () if spec.is_blind(args) => CommandClass::Blind,
        () if spec.has(Property::REPEATABLE) => CommandClass::Loose,
        () => CommandClass::Ordered,
    }
}
