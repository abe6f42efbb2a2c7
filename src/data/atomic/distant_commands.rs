//! Runs a command that names a [distant](super::distant) key.
//!
//! | the command | becomes |
//! |---|---|
//! | it names only that key | one step of the owner |
//! | it takes from the first key that exists | the same command for that key alone |
//! | it moves an element | a pop and a push, each on its own key |
//! | it needs no value, such as `DEL` | nothing: the empty string in the scratch store will do |
//! | any other, such as `RENAME` or `SINTER` | a reason to fetch the value |

use gridkv_engine::command::blocking::BlockingCommand;
use gridkv_engine::command::{self, Flags, Property, Spec};
use gridkv_engine::reply::Reply;
use gridkv_engine::resp::RespToken;
use gridkv_net::resp::{Protocol, Writer};

use super::remote_keys::RemoteKeysRun;
use super::{KeySpan, WorkHalt, WorkReach, is_blind};

/// Whether a command can do without the value of a distant key.
pub(super) fn spares_value(spec: &Spec, args: &[&[u8]]) -> bool {
    let is_alone = || names_one_key(spec, args) && spec.key_pattern(args).is_none();
    spec.has(Property::FIRST_FOUND) || spec.has(Property::MOVES) || is_blind(spec, args) || is_alone()
}

fn names_one_key(spec: &Spec, args: &[&[u8]]) -> bool {
    let mut keys = spec.keys(args).map(|at| args[at]);
    keys.next().is_some_and(|first| keys.all(|key| key == first))
}

/// The same command with this key in all places.
fn for_key<'a>(spec: &Spec, args: &[&'a [u8]], key: &'a [u8]) -> Vec<&'a [u8]> {
    let mut alone = args.to_vec();
    spec.keys(args).for_each(|at| alone[at] = key);
    alone
}

/// The commands that ask for the length of a move's target, take its element, and put it there. `None` for wrong
/// arguments.
fn parts_of_move(spec: &'static Spec, args: &[&[u8]]) -> Option<[&'static str; 3]> {
    let by_end = |word: &[u8], [left, right]: [&'static str; 2]| {
        word.eq_ignore_ascii_case(b"left").then_some(left).or(word.eq_ignore_ascii_case(b"right").then_some(right))
    };
    match args {
        _ if spec.flags.contains(Flags::BLOCKING) && BlockingCommand::parse(spec, args, 0).is_err() => None,
        _ if spec.group == "set" => Some(["scard", "srem", "sadd"]),
        [_, _, _, from, to, ..] => Some(["llen", by_end(from, ["lpop", "rpop"])?, by_end(to, ["lpush", "rpush"])?]),
        _ => Some(["llen", "rpop", "lpush"]),
    }
}

impl<'h> WorkReach<'_, 'h> {
    fn lent_run(&mut self) -> &mut RemoteKeysRun<'h> {
        let KeySpan::Lent(lent) = &mut self.span else { unreachable!("only lent keys are distant") };
        lent
    }

    /// Whether the owner still has the key that the work sees. A write may have replaced it here, or it has expired.
    pub(super) fn is_distant(&mut self, key: &[u8]) -> bool {
        let KeySpan::Lent(lent) = &self.span else { return false };
        let Some(version) = lent.version_of_distant(key) else { return false };
        // After a step the deadline here may be out of date.
        lent.distant.is_written(key) || {
            let hash = self.own.touch(key);
            self.own.runner.store.version(hash, key, self.own.runner.now) == Some(version)
        }
    }

    fn exists(&mut self, key: &[u8]) -> bool {
        if self.is_distant(key) {
            return self.lent_run().distant.exists(key);
        }
        let hash = self.own.touch(key);
        self.own.runner.store.exists(hash, key, self.own.runner.now)
    }

    /// Runs a command that [spares](spares_value) the values of its distant keys, and appends its reply.
    pub(super) fn on_distant(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let keys = Vec::from_iter(spec.keys(args).map(|at| args[at]));
        let written = Vec::from_iter(keys.iter().filter(|key| self.lent_run().distant.is_written(key)));
        if is_blind(spec, args) && (written.is_empty() || !names_one_key(spec, args)) {
            self.lent_run().missing.extend(written.into_iter().map(|key| key.to_vec()));
            self.own.command(spec, args, protocol, out);
        } else if names_one_key(spec, args) {
            self.on_one_key(keys[0], (spec, args), protocol, out);
        } else if spec.has(Property::FIRST_FOUND) {
            let key = keys.iter().find(|key| self.exists(key)).unwrap_or(&keys[0]);
            self.on_one_key(key, (spec, &for_key(spec, args, key)), protocol, out);
        } else if let Some(parts) = parts_of_move(spec, args).filter(|_| self.exists(keys[0])) {
            return self.attempt(false, |reach| reach.in_parts(parts, (spec, args), protocol, out));
        } else {
            // It fails, or finds nothing.
            self.on_one_key(keys[0], (spec, &for_key(spec, args, keys[0])), protocol, out);
        }
        Ok(())
    }

    fn on_one_key(
        &mut self,
        key: &[u8],
        (spec, args): (&'static Spec, &[&[u8]]),
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) {
        if !self.is_distant(key) {
            self.own.command(spec, args, protocol, out);
            return;
        }
        let lent = self.lent_run();
        let has_room = lent.distant.has_room(args.iter().map(|arg| arg.len()).sum());
        match has_room.then(|| lent.distant.step(key, (spec, args), protocol)).flatten() {
            Some(reply) => out.extend_from_slice(reply),
            // Most scripts can go on with that, and so show their further steps.
            None if spec.flags.contains(Flags::DENYOOM) => Writer::new(protocol, out).integer(1),
            None => Writer::new(protocol, out).null(),
        }
        if !has_room {
            lent.missing.insert(key.to_vec());
        }
    }

    /// Runs a move from a key that exists.
    fn in_parts(
        &mut self,
        [length, pop, push]: [&str; 3],
        (spec, args): (&Spec, &[&[u8]]),
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let mut run = |name: &str, key: &[u8], element: Option<&[u8]>| {
            let (words, mut reply) = (Vec::from_iter([name.as_bytes(), key].into_iter().chain(element)), Vec::new());
            let spec = command::lookup(words[0]).expect("it is in the table");
            self.on_one_key(key, (spec, &words), protocol, &mut reply);
            reply
        };
        let (member, probe) = (args.get(3).copied().filter(|_| spec.group == "set"), run(length, args[2], None));
        let taken = if probe.starts_with(b"-") { probe } else { run(pop, args[1], member) };
        let element = match RespToken::take(&mut &taken[..]) {
            Ok(RespToken::Integer(1)) => member,
            Ok(RespToken::Bulk(item)) => Some(item),
            _ => None,
        };
        if let Some(element) = element
            && let Ok(RespToken::Error(text)) = RespToken::take(&mut &run(push, args[2], Some(element))[..])
        {
            return Err(WorkHalt::refused(String::from_utf8_lossy(text)));
        }
        out.extend_from_slice(&taken);
        Ok(())
    }
}
