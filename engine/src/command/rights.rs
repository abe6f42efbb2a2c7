//! What a user may do: Redis's ACL rules over the command table.
//!
//! ```text
//!   +get ~a* (+set ~b*)  ──apply──▶  Rights ─┬─ commands: a bit each; keys: patterns ───┐
//!                                            └─ the same, for each pair of parentheses ─┴──▶ check: one allows all
//! ```
//!
//! Rules about commands that Redis has and GridKV lacks are accepted: they are kept and shown, and have no effect
//! here. [`Rights::describe`] writes rules that make the same rights again.
//!
//! Keys are those that the client named, without their database: as in Redis, a pattern holds for all databases.
//! Valkey's rules `db=0,1`, `resetdbs` and `alldbs` say in which databases a selector holds.
//!
//! Not here: names and passwords of users, and where rights are checked.

use super::introspect::{accessed_keys, find};
use super::number::parse_i64;
use super::{Categories, CommandId, Flags, KeyFlags, Spec, absent, count, glob, table};
use crate::database::Database;
use crate::hot::HotKey;

/// Most patterns, and most rules about commands, in one pair of parentheses; most pairs of parentheses. Each new
/// one is compared with those before it.
const MOST: usize = 1000;
const MOST_SELECTORS: usize = 100;

/// Categories of Redis 8 and of its modules. A rule may name one even if GridKV has none of its commands.
const ABSENT_CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];
/// Redis 6 treats these words of HTTP as commands, and its `ACL SAVE` may name them.
const HTTP_WORDS: [&str; 2] = ["post", "host:"];

/// What a user may do. The first selector has the user's own rules, the others those in parentheses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    selectors: Vec<RightsSelector>,
}

/// Why a command is refused. Of several reasons, the greatest is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RightsDenial {
    /// The user may not run the command.
    Command,
    /// The user may run it, but not on the key or channel at this place among the arguments.
    Key(usize),
}

/// Why a rule was refused, in Redis's words. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// Neither GridKV nor Redis has that command or category.
    #[error("Unknown command or category name in ACL")]
    Unknown,
    /// It is no rule, or its pattern is beyond the limits of [`glob::check`].
    #[error("Syntax error")]
    Syntax,
    /// `+config|get|x`: a subcommand cannot be limited to an argument.
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    /// A key pattern after `~*`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// A channel pattern after `&*`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
         Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// One user has too many rules.
    #[error("Too many rules for one user; use patterns and categories that cover more")]
    TooMany,
}

/// Kinds of access to a key: a set of bits.
type KeyAccess = u8;
const READS: KeyAccess = 1;
const WRITES: KeyAccess = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    text: Box<[u8]>,
    glob: Box<glob::GlobPattern>,
    access: KeyAccess,
    /// The first bytes that each key must have, as a word and the mask for them. Most keys fail here, without a call.
    word: u64,
    mask: u64,
    /// Length of the text before a final `*`, if there is no other special byte: then the begin is compared.
    begin: Option<usize>,
}

impl KeyPattern {
    fn new(text: &[u8], access: KeyAccess) -> KeyPattern {
        let literal = glob::literal_prefix(text);
        let begin = literal.len();
        let mask = u64::MAX.checked_shr(64 - 8 * begin.min(8) as u32).unwrap_or(0);
        let word = first_word(literal) & mask;
        let glob = Box::new(glob::GlobPattern::new(text));
        KeyPattern { text: text.into(), glob, access, word, mask, begin: (text[begin..] == *b"*").then_some(begin) }
    }

    /// Whether it admits a key that begins with `word`.
    #[inline]
    fn admits(&self, key: &[u8], word: u64, access: KeyAccess) -> bool {
        word & self.mask == self.word
            && self.access & access == access
            && match self.begin {
                Some(begin) => key.starts_with(&self.text[..begin]),
                None => self.glob.matches(key),
            }
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(match self.access {
            READS => b"%R~",
            WRITES => b"%W~",
            _ => b"~",
        });
        out.extend_from_slice(&self.text);
    }
}

/// The first eight bytes, with zeros behind a shorter text. No pattern contains a zero.
#[inline]
fn first_word(text: &[u8]) -> u64 {
    u64::from_le_bytes(text.first_chunk().copied().unwrap_or_else(|| {
        let mut word = [0; 8];
        word[..text.len()].copy_from_slice(text);
        word
    }))
}

/// One bit for each row of the command table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandSet([u64; count().div_ceil(64)]);

impl CommandSet {
    const NONE: CommandSet = CommandSet([0; count().div_ceil(64)]);

    #[inline]
    fn has(&self, id: CommandId) -> bool {
        self.0[usize::from(id.0 / 64)] >> (id.0 % 64) & 1 == 1
    }

    fn has_all(&self) -> bool {
        self.0.iter().map(|word| word.count_ones() as usize).sum::<usize>() == table::SPECS.len()
    }

    fn set(&mut self, id: CommandId, on: bool) {
        let (word, bit) = (&mut self.0[usize::from(id.0 / 64)], 1 << (id.0 % 64));
        *word = if on { *word | bit } else { *word & !bit };
    }
}

/// Rules that must all be met by one command line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RightsSelector {
    commands: CommandSet,
    /// Commands that are allowed only with this first argument.
    first_arguments: Vec<(CommandId, Box<str>)>,
    /// Whether the rules begin with `+@all`.
    from_all: bool,
    /// The rules after that, each with its sign: they are what [`Rights::describe`] shows.
    rules: Vec<(bool, Box<str>)>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Box<[u8]>>,
    /// The numbers of its databases, ascending; `None` for all. They may be beyond those that a node has.
    databases: Option<Vec<u32>>,
}

/// The access that a user must have to a key with these flags. A command that learns only whether a key exists needs
/// none, but some pattern must match.
fn needed(spec: &Spec, flags: KeyFlags) -> KeyAccess {
    // Unlike in Valkey, HGETEX and PFDEBUG need the right to write: their flags name no change, but they make one.
    let writes = flags.intersects(const { KeyFlags::of("insert update delete") })
        || flags.contains(const { KeyFlags::of("RW") }) && spec.flags.contains(Flags::WRITE);
    let reads = flags.contains(const { KeyFlags::of("access") });
    (if reads { READS } else { 0 }) | if writes { WRITES } else { 0 }
}

impl RightsSelector {
    /// Allows nothing.
    fn new() -> RightsSelector {
        RightsSelector {
            commands: CommandSet::NONE,
            first_arguments: Vec::new(),
            from_all: false,
            rules: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels: false,
            channels: Vec::new(),
            databases: None,
        }
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        if is("allkeys") || is("~*") {
            (self.all_keys, self.keys) = (true, Vec::new());
        } else if is("resetkeys") {
            (self.all_keys, self.keys) = (false, Vec::new());
        } else if is("allchannels") || is("&*") {
            (self.all_channels, self.channels) = (true, Vec::new());
        } else if is("resetchannels") {
            (self.all_channels, self.channels) = (false, Vec::new());
        } else if is("alldbs") {
            self.databases = None;
        } else if is("resetdbs") {
            self.databases = Some(Vec::new());
        } else if is("allcommands") || is("+@all") {
            self.set_all(true);
        } else if is("nocommands") || is("-@all") {
            self.set_all(false);
        } else {
            return match rule {
                [b'~', pattern @ ..] => self.add_keys(pattern, READS | WRITES),
                [b'%', rest @ ..] => {
                    let (access, pattern) = limited(rest).ok_or(RuleError::Syntax)?;
                    self.add_keys(pattern, access)
                }
                [b'd' | b'D', b'b' | b'B', b'=', list @ ..] => self.set_databases(list),
                [b'&', pattern @ ..] => self.add_channels(pattern),
                [sign @ (b'+' | b'-'), name @ ..] => {
                    let name = std::str::from_utf8(name).map_err(|_| RuleError::Unknown)?.to_ascii_lowercase();
                    self.set_command(*sign == b'+', &name)
                }
                _ => Err(RuleError::Syntax),
            };
        }
        Ok(())
    }

    fn set_all(&mut self, on: bool) {
        table::SPECS.iter().for_each(|spec| self.commands.set(spec.id, on));
        self.first_arguments.clear();
        self.from_all = on;
        self.rules.clear();
    }

    fn set_databases(&mut self, list: &[u8]) -> Result<(), RuleError> {
        let numbers = list.split(|&byte| byte == b',').map(|number| std::str::from_utf8(number).ok()?.parse().ok());
        let mut numbers: Vec<u32> = numbers.take(MOST + 1).collect::<Option<_>>().ok_or(RuleError::Syntax)?;
        if numbers.len() > MOST {
            return Err(RuleError::TooMany);
        }
        numbers.sort_unstable();
        numbers.dedup();
        self.databases = Some(numbers);
        Ok(())
    }

    /// Whether it holds in each database that the command line uses while `selected` is selected of `count`.
    fn has_databases(&self, (selected, count): (Database, usize), spec: &Spec, args: &[&[u8]]) -> bool {
        let Some(allowed) = &self.databases else { return true };
        let has = |database: Database| allowed.contains(&(database.index() as u32));
        // The command itself refuses what names no database.
        let has_named = |number: &&[u8]| parse_i64(number).and_then(|it| Database::among(count, it)).is_none_or(has);
        match spec.name {
            "select" => args.get(1).is_none_or(has_named),
            "flushall" => Database::all_of(count.max(Database::COUNT)).all(has),
            "swapdb" => args[1..].iter().all(has_named),
            "move" => has(selected) && args.get(2).is_none_or(has_named),
            "copy" => {
                let mut options = args.windows(2).skip(3).filter(|pair| pair[0].eq_ignore_ascii_case(b"db"));
                has(selected) && options.all(|pair| has_named(&pair[1]))
            }
            "cluster|countkeysinslot" | "cluster|getkeysinslot" => has(selected),
            _ => {
                let is_of = |category| spec.categories.contains(category);
                has(selected) || spec.first_key == 0 && !["keyspace", "read", "write"].into_iter().any(is_of)
            }
        }
    }

    fn add_keys(&mut self, pattern: &[u8], access: KeyAccess) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        } else if has_spaces(pattern) || glob::check(pattern).is_err() {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter().position(|known| *known.text == *pattern) {
            Some(known) => self.keys[known].access |= access,
            None if self.keys.len() >= MOST => return Err(RuleError::TooMany),
            None => self.keys.push(KeyPattern::new(pattern, access)),
        }
        // It would be shown as `~*`, which means this.
        if self.keys.iter().any(|known| *known.text == *b"*" && known.access == READS | WRITES) {
            (self.all_keys, self.keys) = (true, Vec::new());
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AfterAllChannels);
        } else if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        } else if !self.channels.iter().any(|known| **known == *pattern) {
            if self.channels.len() >= MOST {
                return Err(RuleError::TooMany);
            }
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// Applies `+name` or `-name`, where the name may be that of a category, a command, a subcommand, or a command
    /// with its first argument.
    fn set_command(&mut self, on: bool, name: &str) -> Result<(), RuleError> {
        if self.rules.len() >= MOST {
            return Err(RuleError::TooMany);
        }
        if has_spaces(name.as_bytes()) {
            return Err(RuleError::Syntax);
        }
        if let Some(category) = name.strip_prefix('@') {
            if !Categories::all_names().contains(&category) && !ABSENT_CATEGORIES.contains(&category) {
                return Err(RuleError::Unknown);
            }
            table::SPECS.iter().filter(|spec| spec.categories.contains(category)).for_each(|spec| self.set(spec, on));
        } else if let Some(spec) = find(name.as_bytes()) {
            self.set(spec, on);
        } else if !(on && self.allow_first_argument(name)? || is_absent(name)) {
            return Err(RuleError::Unknown);
        }
        // A later rule about the same command, or about all of its subcommands, replaces earlier ones.
        let is_within =
            |known: &str| known.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'));
        self.rules.retain(|(_, known)| !is_within(known));
        self.rules.push((on, name.into()));
        Ok(())
    }

    /// Applies `+command|argument`. Returns false if there is no such command.
    fn allow_first_argument(&mut self, name: &str) -> Result<bool, RuleError> {
        let Some((command, argument)) = name.rsplit_once('|') else { return Ok(false) };
        let Some(spec) = find(command.as_bytes()) else { return Ok(false) };
        if spec.name.contains('|') {
            return Err(RuleError::ArgumentOfSubcommand);
        } else if argument.is_empty() {
            return Err(RuleError::Syntax);
        } else if spec.is_container() {
            return Ok(false);
        }
        self.first_arguments.retain(|(id, known)| *id != spec.id || **known != *argument);
        self.first_arguments.push((spec.id, argument.into()));
        Ok(true)
    }

    fn set(&mut self, spec: &Spec, on: bool) {
        for spec in std::iter::once(spec).chain(spec.subcommands()) {
            self.commands.set(spec.id, on);
        }
        self.first_arguments.retain(|(id, _)| *id != spec.id);
    }

    #[inline]
    fn admits(&self, key: &[u8], access: KeyAccess) -> bool {
        let word = first_word(key);
        self.all_keys || self.keys.iter().any(|pattern| pattern.admits(key, word, access))
    }

    /// A pattern is admitted only by the same pattern, because it may match more than any other.
    fn admits_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let admits = |rule: &[u8]| match is_pattern {
            true => rule == name,
            false => name.starts_with(glob::literal_prefix(rule)) && glob::matches(rule, name),
        };
        self.all_channels || self.channels.iter().any(|rule| admits(rule))
    }

    fn check(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), RightsDenial> {
        let may_run = self.commands.has(spec.id)
            || spec.flags.contains(Flags::NO_AUTH)
            || args.get(1).is_some_and(|given| {
                let is = |allowed: &str| given.eq_ignore_ascii_case(allowed.as_bytes());
                self.first_arguments.iter().any(|(id, allowed)| *id == spec.id && is(allowed))
            })
            || only_shows_cluster(spec, args) && find(b"cluster|info").is_some_and(|info| self.commands.has(info.id));
        if !may_run {
            return Err(RightsDenial::Command);
        }
        let mut channels = match spec.name {
            "publish" | "spublish" => 1..args.len().min(2),
            "subscribe" | "ssubscribe" | "psubscribe" => 1..args.len(),
            _ => 0..0,
        };
        if let Some(at) = channels.find(|at| !self.admits_channel(args[*at], spec.name == "psubscribe")) {
            return Err(RightsDenial::Key(at));
        }
        if self.all_keys {
            return Ok(());
        }
        if spec.first_key == 0 && spec.layout != super::KeyLayout::Script {
            let Some(prefix) = args.get(1).filter(|_| spec.name == "delprefix") else { return Ok(()) };
            // A pattern with a beginning admits all keys that begin so.
            let admits_all = |it: &KeyPattern| it.begin.is_some() && it.admits(prefix, first_word(prefix), WRITES);
            return if self.keys.iter().any(admits_all) { Ok(()) } else { Err(RightsDenial::Key(1)) };
        }
        let also = if spec.compares_value(args) { READS } else { 0 };
        for (at, flags) in accessed_keys(spec, args) {
            if !self.admits(args[at], needed(spec, flags) | also) {
                return Err(RightsDenial::Key(at));
            }
        }
        let reads_all = |pattern: &KeyPattern| pattern.begin == Some(0) && pattern.access & READS != 0;
        match spec.key_pattern(args) {
            Some(at) if !self.keys.iter().any(reads_all) => Err(RightsDenial::Key(at)),
            _ => Ok(()),
        }
    }

    fn describe_commands(&self, out: &mut Vec<u8>) {
        // Redis knows no `alldbs`, so the usual case has no word.
        if let Some(databases) = &self.databases {
            let numbers: Vec<String> = databases.iter().map(u32::to_string).collect();
            let rule = if numbers.is_empty() { "resetdbs ".to_owned() } else { format!("db={} ", numbers.join(",")) };
            out.extend_from_slice(rule.as_bytes());
        }
        out.extend_from_slice(if self.from_all { b"+@all" } else { b"-@all" });
        for (on, name) in &self.rules {
            out.extend_from_slice(if *on { b" +" } else { b" -" });
            out.extend_from_slice(name.as_bytes());
        }
    }

    fn describe_keys(&self, out: &mut Vec<u8>) {
        if self.all_keys {
            out.extend_from_slice(b"~*");
        }
        for (nth, pattern) in self.keys.iter().enumerate() {
            out.extend_from_slice(if nth == 0 { b"" } else { b" " });
            pattern.write(out);
        }
    }

    fn describe_channels(&self, out: &mut Vec<u8>) {
        if self.all_channels {
            out.extend_from_slice(b"&*");
        }
        for (nth, pattern) in self.channels.iter().enumerate() {
            out.extend_from_slice(if nth == 0 { b"&" } else { b" &" });
            out.extend_from_slice(pattern);
        }
    }

    fn describe(&self, out: &mut Vec<u8>) {
        if self.all_keys || !self.keys.is_empty() {
            self.describe_keys(out);
            out.push(b' ');
        }
        if !self.all_channels {
            out.extend_from_slice(b"resetchannels ");
        }
        if self.all_channels || !self.channels.is_empty() {
            self.describe_channels(out);
            out.push(b' ');
        }
        self.describe_commands(out);
    }
}

/// Whether the command shows the cluster and changes nothing. Whoever may run `CLUSTER INFO` may run it: the usual
/// rules for monitors name that command, and cannot name words behind a subcommand.
fn only_shows_cluster(spec: &Spec, args: &[&[u8]]) -> bool {
    const SHOWING: [&str; 5] = ["status", "members", "shards", "repair-status", "replication-status"];
    spec.name == "cluster|gridkv"
        && args.get(2).is_some_and(|word| SHOWING.iter().any(|shows| word.eq_ignore_ascii_case(shows.as_bytes())))
}

/// Access and pattern of a rule such as `%RW~pattern`, without its `%`.
fn limited(rest: &[u8]) -> Option<(KeyAccess, &[u8])> {
    let at = rest.iter().position(|&byte| byte == b'~')?;
    let mut access = 0;
    for letter in &rest[..at] {
        let kind = match letter.to_ascii_uppercase() {
            b'R' => READS,
            b'W' => WRITES,
            _ => return None,
        };
        if access & kind != 0 {
            return None;
        }
        access |= kind;
    }
    (access != 0).then_some((access, &rest[at + 1..]))
}

/// Whether Redis has a command of that name and GridKV does not. Its subcommands and arguments are not checked.
fn is_absent(name: &str) -> bool {
    absent::why(name).is_some()
        || HTTP_WORDS.contains(&name)
        || name.split_once('|').is_some_and(|(command, rest)| !rest.is_empty() && absent::why(command).is_some())
}

/// Whether a pattern or name contains what separates rules in a file.
pub fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b'\t'..=b'\r' | b' ' | 0))
}

impl Default for Rights {
    /// Those of a new user: none.
    fn default() -> Rights {
        Rights { selectors: vec![RightsSelector::new()] }
    }
}

impl Rights {
    /// Every command on every key.
    pub fn all() -> Rights {
        let mut rights = Rights::default();
        for rule in ["~*", "&*", "+@all"] {
            rights.apply(rule.as_bytes()).expect("the rule is valid");
        }
        rights
    }

    /// Applies one of Redis's rules.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if let [b'(', inner @ .., b')'] = rule {
            if self.selectors.len() > MOST_SELECTORS {
                return Err(RuleError::TooMany);
            }
            let mut selector = RightsSelector::new();
            let rules = inner.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty());
            rules.into_iter().try_for_each(|rule| selector.apply(rule))?;
            self.selectors.push(selector);
            Ok(())
        } else if rule.eq_ignore_ascii_case(b"clearselectors") {
            self.selectors.truncate(1);
            Ok(())
        } else {
            self.selectors[0].apply(rule)
        }
    }

    /// Whether the user may run this command line in database 0. `args` begins with the name; their number was checked.
    ///
    /// # Errors
    /// Why not.
    pub fn check(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), RightsDenial> {
        self.check_in((Database::FIRST, Database::COUNT), spec, args)
    }

    /// The same with the selected database, and the number of databases that the node has.
    ///
    /// # Errors
    /// Why not. A database that the user lacks counts as [`RightsDenial::Command`].
    pub fn check_in(&self, selected: (Database, usize), spec: &Spec, args: &[&[u8]]) -> Result<(), RightsDenial> {
        let mut reason = RightsDenial::Command;
        for selector in self.selectors.iter().filter(|selector| selector.has_databases(selected, spec, args)) {
            match selector.check(spec, args) {
                Ok(()) => return Ok(()),
                Err(denial) => reason = reason.max(denial),
            }
        }
        Err(reason)
    }

    /// Whether the user could run this command line if rules about databases did not count.
    pub fn allows_somewhere(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.selectors.iter().any(|selector| selector.check(spec, args).is_ok())
    }

    /// Whether the reply to this command line may name a hot key: one selector must allow the command, and reading the
    /// key in its database. Of a key that was cut, a pattern must admit every key that begins like it.
    pub fn may_see(&self, spec: &Spec, args: &[&[u8]], hot: &HotKey) -> bool {
        let admits = |pattern: &KeyPattern| {
            (hot.is_whole() || pattern.begin.is_some()) && pattern.admits(&hot.key, first_word(&hot.key), READS)
        };
        self.selectors.iter().any(|selector| {
            selector.databases.as_ref().is_none_or(|allowed| allowed.contains(&hot.database.into()))
                && (selector.all_keys || selector.keys.iter().any(admits))
                && selector.check(spec, args).is_ok()
        })
    }

    /// Whether one selector allows this command line, and reading every key of every database.
    pub fn may_read_all(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        // A pattern with a beginning admits all keys that begin so.
        let admits_all = |pattern: &KeyPattern| pattern.begin.is_some() && pattern.admits(b"", first_word(b""), READS);
        self.everywhere().any(|selector| {
            (selector.all_keys || selector.keys.iter().any(admits_all)) && selector.check(spec, args).is_ok()
        })
    }

    /// Whether one selector allows this command line, and reading all keys of the first database that begin with one of
    /// these prefixes. If the command `deletes` them, it must also allow to write them.
    pub fn may_use_prefixes(&self, (spec, args): (&Spec, &[&[u8]]), prefixes: &[Vec<u8>], deletes: bool) -> bool {
        let access = if deletes { READS | WRITES } else { READS };
        self.selectors.iter().any(|selector| {
            let admits = |prefix: &Vec<u8>| {
                selector.keys.iter().any(|it| it.begin.is_some() && it.admits(prefix, first_word(prefix), access))
            };
            selector.databases.as_ref().is_none_or(|allowed| allowed.contains(&0))
                && (selector.all_keys || prefixes.iter().all(admits))
                && selector.check(spec, args).is_ok()
        })
    }

    /// The selectors that hold in all databases.
    #[inline]
    fn everywhere(&self) -> impl Iterator<Item = &RightsSelector> {
        self.selectors.iter().filter(|selector| selector.databases.is_none())
    }

    /// Whether the user may read this key with the command `get`, in all databases.
    #[inline]
    pub fn may_get(&self, get: CommandId, key: &[u8]) -> bool {
        self.everywhere().any(|selector| selector.commands.has(get) && selector.admits(key, READS))
    }

    /// Whether the user may write this key with the command `set`, without options, in all databases.
    #[inline]
    pub fn may_set(&self, set: CommandId, key: &[u8]) -> bool {
        self.everywhere().any(|selector| selector.commands.has(set) && selector.admits(key, WRITES))
    }

    /// Whether the user may run these commands on every key.
    pub fn has_on_all_keys(&self, commands: &[CommandId]) -> bool {
        let has = |selector: &RightsSelector| selector.all_keys && commands.iter().all(|id| selector.commands.has(*id));
        self.everywhere().any(has)
    }

    /// Whether the user may stay subscribed to a channel or a pattern.
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.admits_channel(name, is_pattern))
    }

    /// Whether no command line can be refused: it [is unlimited](Rights::is_unlimited), and so are its channels.
    pub fn needs_no_check(&self) -> bool {
        self.is_unlimited() && self.selectors.iter().all(|selector| selector.all_channels)
    }

    /// Whether the user may run every command on every key.
    pub fn is_unlimited(&self) -> bool {
        self.everywhere().any(|selector| selector.all_keys && selector.commands.has_all())
    }

    /// The rules that make these rights from none, as in `ACL LIST`.
    pub fn describe(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (nth, selector) in self.selectors.iter().enumerate() {
            out.extend_from_slice(if nth == 0 { b"" } else { b" (" });
            selector.describe(&mut out);
            out.extend_from_slice(if nth == 0 { b"" } else { b")" });
        }
        out
    }

    /// The rules about commands, keys and channels, apart: of the user, and of each pair of parentheses.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = [Vec<u8>; 3]> {
        self.selectors.iter().map(|selector| {
            let mut parts = [const { Vec::new() }; 3];
            selector.describe_commands(&mut parts[0]);
            selector.describe_keys(&mut parts[1]);
            selector.describe_channels(&mut parts[2]);
            parts
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{lookup, resolve};
    use super::*;

    fn rights(rules: &str) -> Rights {
        let mut rights = Rights::default();
        let parts = rules.split_inclusive(')').flat_map(|part| match part.split_once('(') {
            Some((before, inner)) => before.split(' ').map(str::to_owned).chain([format!("({inner}")]).collect(),
            None => part.split(' ').map(str::to_owned).collect::<Vec<_>>(),
        });
        for rule in parts.filter(|rule| !rule.is_empty()) {
            rights.apply(rule.as_bytes()).unwrap_or_else(|error| panic!("{rule}: {error}"));
        }
        rights
    }

    fn check(rights: &Rights, line: &str) -> Result<(), RightsDenial> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        rights.check(resolve(&args).unwrap(), &args)
    }

    #[test]
    fn a_command_line_needs_its_command_and_all_of_its_keys() {
        const COMMAND: Result<(), RightsDenial> = Err(RightsDenial::Command);
        let key = |at| Err(RightsDenial::Key(at));
        for (rules, line, expected) in [
            ("", "GET a", COMMAND),
            ("+get", "GET a", key(1)),
            ("+get ~a*", "GET abc", Ok(())),
            ("+get ~a*", "GET ba", key(1)),
            ("+mget ~a ~b", "MGET a b c", key(3)),
            ("+@read ~*", "GET a", Ok(())),
            ("+@read ~*", "SET a b", COMMAND),
            ("+@all -@string ~*", "GET a", COMMAND),
            ("+@all -@string ~*", "DEL a", Ok(())),
            ("+client", "CLIENT ID", Ok(())),
            ("+client -client|id", "CLIENT ID", COMMAND),
            ("+client -client|id", "CLIENT GETNAME", Ok(())),
            ("+client|id", "CLIENT ID", Ok(())),
            ("+client|id", "CLIENT GETNAME", COMMAND),
            ("+cluster|info", "CLUSTER GRIDKV STATUS", Ok(())),
            ("+cluster|info", "cluster gridkv shards", Ok(())),
            ("+cluster|info", "CLUSTER GRIDKV DRAIN 1", COMMAND),
            ("+cluster|info", "CLUSTER GRIDKV REPAIR", COMMAND),
            ("+info +ping", "CLUSTER GRIDKV STATUS", COMMAND),
            ("+select|0", "SELECT 0", Ok(())),
            ("+select|0", "SELECT 1", COMMAND),
            ("+select|0 -select", "SELECT 0", COMMAND),
            ("", "AUTH a b", Ok(())),
            ("+@all %R~r* %W~w*", "COPY r w", Ok(())),
            ("+@all %R~r* %W~w*", "COPY w r", key(1)),
            ("+@all %R~r* %W~w*", "COPY r r", key(2)),
            ("+@all %R~r* %W~w*", "RENAME r w", key(1)),
            ("+@all %R~r* %W~w*", "SET w v", Ok(())),
            ("+@all %R~r* %W~w*", "SET w v GET", key(1)),
            ("+@all %R~r* %W~w*", "SET w v IFEQ guess", key(1)),
            ("+@all %R~r* %W~w*", "DELEX w IFEQ guess", key(1)),
            ("+@all %R~r* %W~w*", "DELIFEQ w guess", key(1)),
            ("+@all %R~r* %W~w*", "DELEX w", Ok(())),
            ("+@all %R~r* %W~w*", "BITFIELD r GET u4 0", Ok(())),
            ("+@all %R~r* %W~w*", "BITFIELD r GET u4 0 SET u4 0 1", key(1)),
            ("+@all %R~r* %W~w*", "EXISTS r w", Ok(())),
            ("+@all %R~r* %W~w*", "EXISTS r other", key(2)),
            ("+@all %R~r* %W~w*", "HGETEX r PERSIST FIELDS 1 f", key(1)),
            ("+@all %R~r* %W~w*", "PFDEBUG TODENSE r", key(2)),
            ("+@all %R~r* %W~w*", "PFCOUNT r", Ok(())),
            ("+@read ~*", "EVAL_RO text 0", COMMAND),
            ("+@all &c", "SPUBLISH c text", Ok(())),
            ("+@all -@blocking", "WAIT 1 0", COMMAND),
            ("+@all ~k", "MOVE k 1", Ok(())),
            ("+@all ~k", "SCAN 0", Ok(())),
            ("+@all ~k", "MSETEX 2 k 1 j 1", key(4)),
            ("(+get ~a) (+set ~b)", "GET a", Ok(())),
            ("(+get ~a) (+set ~b)", "GET b", key(1)),
            ("(+get ~a) (+set ~b)", "DEL b", COMMAND),
            ("+mget ~a (+mget ~a ~b)", "MGET a b c", key(3)),
        ] {
            assert_eq!(check(&rights(rules), line), expected, "{rules}: {line}");
        }
    }

    #[test]
    fn rules_are_shown_as_they_were_given_without_those_that_were_overruled() {
        for (rules, shown) in [
            ("", "resetchannels -@all"),
            ("allkeys allchannels allcommands", "~* &* +@all"),
            ("+get -get +GET", "resetchannels -@all +get"),
            ("+config|get +config|set -config", "resetchannels -@all -config"),
            ("+@all -config +config|get", "resetchannels +@all -config +config|get"),
            ("%R~a %W~a ~b &x", "~a ~b resetchannels &x -@all"),
            ("%R~* %W~*", "~* resetchannels -@all"),
            ("+xinfo +llen +eval +@hash +xinfo|stream", "resetchannels -@all +xinfo +llen +eval +@hash +xinfo|stream"),
            ("+get (~a +set)", "resetchannels -@all +get (~a resetchannels -@all +set)"),
        ] {
            assert_eq!(String::from_utf8(rights(rules).describe()).unwrap(), shown, "{rules}");
        }
    }

    #[test]
    fn a_wrong_rule_is_refused_with_redis_s_reason() {
        for (rules, wrong, error) in [
            ("", "+nonsense", RuleError::Unknown),
            ("", "+@nonsense", RuleError::Unknown),
            ("", "+config|nonsense", RuleError::Unknown),
            ("", "-config|nonsense", RuleError::Unknown),
            ("", "+get|a|b", RuleError::Unknown),
            ("", "-get|a", RuleError::Unknown),
            ("", "+config|get|a", RuleError::ArgumentOfSubcommand),
            ("", "+select|", RuleError::Syntax),
            ("", "nonsense", RuleError::Syntax),
            ("", "%X~a", RuleError::Syntax),
            ("", "%~a", RuleError::Syntax),
            ("", "%R", RuleError::Syntax),
            ("", "~a b", RuleError::Syntax),
            ("", "+get|a b", RuleError::Syntax),
            ("", "+json.get +@all", RuleError::Syntax),
            ("", "(nonsense)", RuleError::Syntax),
            ("", "(~* ~a)", RuleError::AfterAllKeys),
            ("~*", "~a", RuleError::AfterAllKeys),
            ("&*", "&a", RuleError::AfterAllChannels),
        ] {
            let mut changed = rights(rules);
            assert_eq!(changed.apply(wrong.as_bytes()), Err(error), "{rules} {wrong}");
            assert_eq!(changed, rights(rules), "a refused rule changes nothing: {wrong}");
        }
        let mut many = Rights::default();
        let most = (0..).find(|n| many.apply(format!("~{n}").as_bytes()).is_err()).unwrap();
        assert_eq!(most, MOST);
    }

    #[test]
    fn unlimited_means_that_nothing_must_be_checked() {
        assert!(Rights::all().is_unlimited() && rights("(+@all ~*)").is_unlimited());
        for limited in ["+@all ~a*", "+@all -ping ~*", "~*", "+@all %R~*"] {
            assert!(!rights(limited).is_unlimited(), "{limited}");
        }
        let get = lookup(b"get").unwrap().id;
        assert!(rights("+@all -keys ~*").has_on_all_keys(&[get]) && !rights("+get ~a*").has_on_all_keys(&[get]));
    }

    fn rule() -> impl Strategy<Value = String> {
        let all = table::SPECS.iter().map(|spec| spec.name.to_owned());
        let categories = Categories::all_names().iter().map(|name| format!("@{name}"));
        let names: Vec<String> = all.chain(categories).chain(["@all", "select|0", "llen"].map(str::to_owned)).collect();
        let command = (any::<bool>(), proptest::sample::select(names));
        const KEYS: &[&str] = &["~a*", "~b", "%R~c*", "%W~c*", "resetkeys", "~*", "&x", "resetchannels", "&*"];
        prop_oneof![
            3 => command.prop_map(|(on, name)| format!("{}{name}", if on { '+' } else { '-' })),
            1 => proptest::sample::select(KEYS).prop_map(str::to_owned),
        ]
    }

    proptest! {
        #[test]
        fn what_is_described_makes_the_same_rights(
            own in proptest::collection::vec(rule(), 0..12),
            inner in proptest::collection::vec(rule(), 0..6),
        ) {
            let mut first = Rights::default();
            // Some rules contradict those before them.
            for rule in &own {
                let _ = first.apply(rule.as_bytes());
            }
            let _ = first.apply(format!("({})", inner.join(" ")).as_bytes());
            let second = rights(&String::from_utf8(first.describe()).unwrap());
            prop_assert_eq!(&first.describe(), &second.describe());
            for (a, b) in first.selectors.iter().zip(&second.selectors) {
                prop_assert_eq!(&a.commands, &b.commands);
                prop_assert_eq!(a, b);
            }
        }

        #[test]
        fn a_pattern_admits_what_redis_s_glob_matches(pattern in "[ab]{0,9}[ab*?]{0,3}", key in "[ab]{0,14}") {
            let (pattern, key) = (pattern.as_bytes(), key.as_bytes());
            let admits = KeyPattern::new(pattern, READS).admits(key, first_word(key), READS);
            prop_assert_eq!(admits, glob::matches(pattern, key));
        }

        #[test]
        fn any_bytes_are_a_rule_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = Rights::default().apply(&bytes);
        }
    }
}
