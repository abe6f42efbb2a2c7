//! The slow log of one core: its latest slow commands.
//!
//! The number of entries is limited. So is each entry, to what Redis shows of a command (32 arguments of 128 bytes).
//! Passwords are never stored. Ids are unique in the node: each core counts in steps of the number of cores.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::command::{self, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_net::mesh::CoreId;

use crate::config::settings::Parameter;

/// Most arguments shown of a command.
const MAX_ARGS: usize = 32;
/// Most bytes shown of an argument.
pub(crate) const MAX_ARG_LEN: usize = 128;
/// Replaces secret arguments.
pub(crate) const REDACTED: &[u8] = b"(redacted)";
/// Database numbers as text, for the argument of MOVE.
static DATABASES: LazyLock<Vec<String>> = LazyLock::new(|| (0..Database::MOST).map(|it| it.to_string()).collect());

/// A slow command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slow {
    pub(crate) id: u64,
    pub(crate) at: Millis,
    /// Orders the entries of different cores, whose ids and milliseconds cannot.
    recorded: Instant,
    pub(crate) took: Duration,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) client_addr: String,
    pub(crate) client_name: String,
    /// The core and the connection of a client whose address and name are not known yet.
    pub(crate) unnamed: Option<(CoreId, u64)>,
}

impl Slow {
    /// Writes the entry as in `SLOWLOG GET`.
    pub(crate) fn write(&self, out: &mut dyn Reply) {
        out.array(6);
        out.integer(self.id as i64);
        out.integer((self.at / 1000) as i64);
        out.integer(self.took.as_micros() as i64);
        out.array(self.args.len());
        for arg in &self.args {
            out.bulk(arg);
        }
        out.bulk(self.client_addr.as_bytes());
        out.bulk(self.client_name.as_bytes());
    }
}

/// A ring of slow commands, oldest first.
#[derive(Debug)]
pub(crate) struct Slowlog {
    entries: VecDeque<Slow>,
    next_id: u64,
    step: u64,
    /// The connections that nobody has asked about yet, each with the id of its first entry.
    pub(crate) unnamed: BTreeMap<(CoreId, u64), u64>,
}

impl Slowlog {
    /// Creates the slow log of core `core` of `cores`.
    pub(crate) fn new(core: usize, cores: usize) -> Slowlog {
        Slowlog { entries: VecDeque::new(), next_id: core as u64, step: cores as u64, unnamed: BTreeMap::new() }
    }

    /// Records a command in the form of [`shown`]. Removes the oldest entries beyond `most`. `client` is its
    /// address and its name, or else where to ask for them.
    pub(crate) fn record(
        &mut self,
        now: Millis,
        took: Duration,
        shown: Vec<Vec<u8>>,
        client: Result<(String, String), (CoreId, u64)>,
        most: usize,
    ) {
        let id = self.next_id;
        self.next_id += self.step;
        let unnamed = client.as_ref().err().copied();
        let ((client_addr, client_name), recorded) = (client.unwrap_or_default(), Instant::now());
        unnamed.into_iter().for_each(|connection| _ = self.unnamed.entry(connection).or_insert(id));
        self.entries.push_back(Slow { id, at: now, recorded, took, args: shown, client_addr, client_name, unnamed });
        while self.entries.len() > most {
            self.entries.pop_front();
        }
    }

    /// Takes the address and the name of a connection, for its entries from the id `first` on.
    pub(crate) fn name(&mut self, connection: (CoreId, u64), first: u64, client: &(String, String)) {
        let recent = self.entries.iter_mut().rev().take_while(|entry| entry.id >= first);
        for entry in recent.filter(|entry| entry.unnamed == Some(connection)) {
            ((entry.client_addr, entry.client_name), entry.unnamed) = (client.clone(), None);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The newest `most` entries.
    pub(crate) fn newest(&self, most: usize) -> Vec<Slow> {
        self.entries.iter().rev().take(most).cloned().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

/// The newest `most` of several cores' entries, newest first.
pub(crate) fn merge(cores: Vec<Vec<Slow>>, most: usize) -> Vec<Slow> {
    let mut all: Vec<Slow> = cores.into_iter().flatten().collect();
    all.sort_by_key(|entry| Reverse((entry.recorded, entry.id)));
    all.truncate(most);
    all
}

/// The arguments as the log shows them: trimmed, without passwords, and with the keys as the client named them.
pub(crate) fn shown(args: &[&[u8]]) -> Vec<Vec<u8>> {
    shown_of(args, args.len())
}

/// The same for the first of so many.
pub(crate) fn shown_of(args: &[&[u8]], count: usize) -> Vec<Vec<u8>> {
    let mut shown = Vec::new();
    show(args, count, |word| shown.push(word.to_vec()));
    shown
}

/// Passes each of those arguments to `put`.
pub(crate) fn show(args: &[&[u8]], count: usize, mut put: impl FnMut(&[u8])) {
    let read = command::lookup(args[0]).map_or(usize::MAX, Spec::telling_arguments).min(args.len());
    let (args, unread) = (&as_sent(&args[..read]), count - read);
    let secret = secrets(args);
    let kept = if args.len() > MAX_ARGS { MAX_ARGS - 1 } else { args.len() };
    for (at, arg) in args[..kept].iter().enumerate() {
        match arg.split_at_checked(MAX_ARG_LEN) {
            _ if secret(at) => put(REDACTED),
            None | Some((_, [])) => put(arg),
            Some((begin, rest)) => put(&[begin, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()),
        }
    }
    if kept < args.len() {
        put(format!("... ({} more arguments)", args.len() + unread - kept).as_bytes());
    }
}

/// The arguments with keys as the client sent them, without the mark of their database.
pub(crate) fn as_sent<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut sent = args.to_vec();
    let Some(mut spec) = command::lookup(args[0]) else { return sent };
    if let Some(sub) = args.get(1).and_then(|name| spec.subcommand(name)) {
        spec = sub;
    }
    spec.keys(args).filter(|_| spec.first_key != 0).for_each(|at| sent[at] = Database::of(args[at]).1);
    if spec.name == "move" && args.len() > 2 {
        sent[2] = DATABASES[Database::of(args[2]).0.index()].as_bytes();
    } else if matches!(spec.route, Route::Every(_)) && !spec.accepts(args.len()) {
        sent.pop();
    }
    sent
}

/// Which arguments are passwords, or user names that belong to them.
pub(crate) fn secrets(args: &[&[u8]]) -> impl Fn(usize) -> bool {
    let is = |at: usize, word: &str| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    let (mut from, mut shows_names) = (usize::MAX, false);
    if is(0, "auth") {
        from = 1;
    } else if is(0, "acl") && is(1, "setuser") {
        from = 2;
    } else if is(0, "acl") && is(1, "dryrun") {
        // The command may be AUTH.
        from = 4;
    } else if is(0, "hello") {
        // AUTH may be mistyped.
        let is_known = |at: usize| at == 1 || is(at, "setname") || is(at - 1, "setname");
        from = (1..args.len())
            .find(|&at| is(at, "auth") || !is_known(at))
            .map_or(usize::MAX, |at| at + usize::from(is(at, "auth")));
    } else if is(0, "command") && (is(1, "getkeys") || is(1, "getkeysandflags")) {
        from = 3;
    } else if is(0, "config") && is(1, "set") {
        // A name may be mistyped, and names and values may be shifted. Then only known names are shown.
        let is_unsafe = |at: usize| Parameter::find(args[at]).map_or(at.is_multiple_of(2), Parameter::is_password);
        if (2..args.len()).any(is_unsafe) {
            (from, shows_names) = (2, true);
        }
    }
    move |at| at >= from && !(shows_names && at.is_multiple_of(2) && Parameter::find(args[at]).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(of: &Slow) -> Vec<String> {
        of.args.iter().map(|arg| String::from_utf8(arg.clone()).unwrap()).collect()
    }

    fn recorded(words: &[&[u8]]) -> Vec<String> {
        let mut log = Slowlog::new(0, 1);
        log.record(1, Duration::from_millis(20), shown(words), Ok(Default::default()), 8);
        args(&log.newest(1)[0])
    }

    #[test]
    fn long_commands_are_trimmed_as_redis_trims_them() {
        let words: Vec<Vec<u8>> = (0..33).map(|i| i.to_string().into_bytes()).collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        assert_eq!(recorded(&words[..32]).len(), 32);
        let trimmed = recorded(&words);
        assert_eq!((trimmed.len(), trimmed[30].as_str(), trimmed[31].as_str()), (32, "30", "... (2 more arguments)"));
        assert_eq!(recorded(&[b"MGET", b"a", b"\xff\x01b"]), ["MGET", "a", "b"]);
        assert_eq!(recorded(&[b"move", b"k", b"\xff\x0fk"]), ["move", "k", "15"]);
        assert_eq!(recorded(&[b"keys", b"*", b"\xff\x01"]), ["keys", "*"]);
        assert_eq!(recorded(&[b"dbsize", b"\xff\x01"]), ["dbsize"]);
        let long = recorded(&[b"set", b"k", &[b'A'; 129]]);
        assert_eq!(long[2], format!("{}... (1 more bytes)", "A".repeat(128)));
    }

    #[test]
    fn passwords_never_get_in() {
        assert_eq!(recorded(&[b"AUTH", b"name", b"secret"]), ["AUTH", "(redacted)", "(redacted)"]);
        let hello = recorded(&[b"hello", b"3", b"AUTH", b"default", b"secret", b"SETNAME", b"me"]);
        assert_eq!(hello[..3], ["hello", "3", "AUTH"]);
        assert!(!hello.contains(&"secret".to_owned()));
        let config = recorded(&[b"CONFIG", b"SET", b"timeout", b"1", b"RequirePass", b"secret"]);
        assert_eq!(config, ["CONFIG", "SET", "timeout", "(redacted)", "RequirePass", "(redacted)"]);
        assert_eq!(recorded(&[b"config", b"set", b"timeout", b"1"])[3], "1");
        assert_eq!(recorded(&[b"config", b"set", b"masterauth", b"secret"])[3], "(redacted)");
        assert_eq!(recorded(&[b"config", b"set", b"requirepas", b"secret"])[3], "(redacted)");
        for wrong in ["timeout requirepass secret", "requirepass=secret x", "masterauth my secret x"] {
            let words: Vec<&[u8]> = ["config", "set"].into_iter().chain(wrong.split(' ')).map(str::as_bytes).collect();
            assert!(!recorded(&words).concat().contains("secret"), "{wrong}");
        }
        let user = recorded(&[b"ACL", b"SETUSER", b"ann", b">secret"]);
        assert_eq!(user, ["ACL", "SETUSER", "(redacted)", "(redacted)"]);
    }

    #[test]
    fn entries_of_one_millisecond_are_in_order_over_the_cores() {
        let mut logs = [Slowlog::new(0, 2), Slowlog::new(1, 2)];
        for (core, word) in [(1, "a"), (1, "b"), (0, "c"), (1, "d"), (0, "e")] {
            let before = Instant::now();
            while Instant::now() == before {}
            logs[core].record(7, Duration::ZERO, vec![word.into()], Ok(Default::default()), 8);
        }
        let merged = merge(logs.iter().map(|log| log.newest(8)).collect(), 8);
        assert_eq!(merged.iter().flat_map(args).collect::<String>(), "edcba");
    }

    #[test]
    fn the_oldest_go_and_ids_are_unique_in_the_node() {
        let mut logs = [Slowlog::new(0, 2), Slowlog::new(1, 2)];
        for at in 0..10u64 {
            let word = at.to_string();
            logs[(at % 2) as usize].record(at, Duration::ZERO, vec![word.into_bytes()], Ok(Default::default()), 3);
        }
        assert_eq!((logs[0].len(), logs[1].len()), (3, 3));
        let merged = merge(logs.iter().map(|log| log.newest(4)).collect(), 4);
        assert_eq!(merged.iter().flat_map(args).collect::<Vec<_>>(), ["9", "8", "7", "6"]);
        let mut ids: Vec<u64> = logs.iter().flat_map(|log| log.newest(9)).map(|entry| entry.id).collect();
        ids.sort_unstable();
        assert_eq!(ids, [4, 5, 6, 7, 8, 9]);
        logs[0].record(20, Duration::ZERO, Vec::new(), Ok(Default::default()), 0);
        assert_eq!(logs[0].len(), 0, "a length of zero keeps nothing");
    }
}
