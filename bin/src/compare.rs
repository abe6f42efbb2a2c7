//! `gridkv-node compare`: says whether two servers have the same keys and functions, and names those that differ.
//!
//! Each side is GridKV, Redis or Valkey. It scans both, and only reads. Not here: what is compared of a key
//! (`reading`).

mod reading;

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::time::{Duration, Instant};

use clap::{Arg, ArgMatches, Command, value_parser};
use gridkv_net::feed::shown_library;

use crate::client::{self, NodeAccess, ServerRole};
use crate::flag::flag;
use crate::import::now;
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerFault, ServerLink};
use reading::{KeyDigest, KeyReading, ReadAbilities};

/// Keys that are read side by side.
const BATCH_KEYS: usize = 256;
/// A key that differs is read again after each of these pauses: it may have expired, or its copy may lag.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];
const PROGRESS: Duration = Duration::from_secs(5);

/// The comparison that the command line asks for.
#[derive(Debug)]
pub(crate) struct ServerComparison {
    from: NodeAccess,
    with: NodeAccess,
    most_named: u64,
    skips_functions: bool,
    skips_field_expiry: bool,
}

/// Defines the command line of `compare`.
pub(crate) fn command() -> Command {
    let show = Arg::new("show").long("show").value_name("COUNT").value_parser(value_parser!(u64));
    Command::new("compare")
        .about("Says whether two servers have the same keys and functions; each is GridKV, Redis or Valkey")
        .after_help("Stop the writers for an exact answer. The exit code is 0 only if both sides are equal.")
        .args(client::options("from"))
        .args(client::second_options("with", "The address of the other server"))
        .mut_arg("with", |with| with.required(true))
        .arg(show.default_value("100").help("Names at most so many differences; all are counted"))
        .arg(flag("no-functions", "Compares only the keys, and not the function libraries"))
        .arg(flag("no-field-expiry", "Does not compare the expiry times of hash fields"))
}

/// Reads the command line of `compare`.
pub(crate) fn comparison(matches: &ArgMatches) -> ServerComparison {
    ServerComparison {
        from: NodeAccess::from(matches, "from"),
        with: NodeAccess::second(matches, "with").expect("clap demands it"),
        most_named: *matches.get_one("show").expect("it has a default"),
        skips_functions: matches.get_flag("no-functions"),
        skips_field_expiry: matches.get_flag("no-field-expiry"),
    }
}

/// Runs the comparison, and prints differences as it finds them. Returns the text to print if there is none.
///
/// # Errors
/// The sides differ, or one cannot be read.
pub(crate) fn run(order: &ServerComparison) -> Result<String, Refusal> {
    let open = |access, role| ComparedServer::open(access, role, order.skips_field_expiry);
    let mut sides = [open(&order.from, ServerRole::First)?, open(&order.with, ServerRole::Second("with"))?];
    let (here, there) = (&order.from.node, &order.with.node);
    let [one, other] = &mut sides;
    if one.link.is_same_process(&other.link) {
        return Err(
            Refusal::new(format!("{here} and {there} are the same server")).with_hint("check --from and --with")
        );
    } else if one.link.is_same_store(&mut other.link)? {
        eprintln!("warning: {here} and {there} are nodes of one cluster, so each key is compared with itself");
    }
    let databases = BTreeSet::from_iter(sides.iter().flat_map(|side| side.link.facts.databases()));
    let mut walk = ComparingWalk { order, sides, keys: 0, differences: 0, shown: Instant::now() };
    let libraries = if order.skips_functions { 0 } else { walk.libraries()? };
    databases.into_iter().try_for_each(|database| walk.database(database))?;
    let all = format!("{} keys and {libraries} function libraries", walk.keys);
    match walk.differences {
        0 => Ok(format!("equal: {here} and {there} have the same {all}\n")),
        count => Err(Refusal::new(format!("{here} and {there} differ in {count} of {all}")).with_hint(
            match count > order.most_named {
                true => format!("--show {count} names all of them"),
                false => "if clients write meanwhile, stop them, and compare again".to_owned(),
            },
        )),
    }
}

struct ComparedServer {
    link: ServerLink,
    abilities: ReadAbilities,
    /// Whether it has the database that is being compared.
    has_database: bool,
}

impl ComparedServer {
    fn open(access: &NodeAccess, role: ServerRole, skips_field_expiry: bool) -> Result<Self, ServerFault> {
        let mut link = ServerLink::open(access, role)?;
        let expiry_time = link.knows(&[&"PEXPIRETIME", &DatabaseKey::OF_EXPORT])?;
        let field_expiry = !skips_field_expiry && link.has_field_expiry()?;
        Ok(ComparedServer { link, abilities: ReadAbilities { expiry_time, field_expiry }, has_database: true })
    }

    fn digests(&mut self, keys: &[DatabaseKey], hasher: &RandomState) -> Result<Vec<KeyDigest>, ServerFault> {
        let mut readings = Vec::from_iter(keys.iter().map(|key| KeyReading::new(key, self.abilities, hasher)));
        loop {
            let (commands, open): (Vec<_>, Vec<_>) =
                readings.iter_mut().filter_map(|reading| Some((reading.next_command()?, reading))).unzip();
            if commands.is_empty() || !self.has_database {
                return Ok(readings.into_iter().map(|reading| reading.digest).collect());
            }
            let (mut open, mut unfit) = (open.into_iter(), None);
            self.link.pipeline(&commands, |reply| {
                if open.next().and_then(|reading| reading.on_reply(now(), &reply)).is_none() {
                    unfit = Some(reply);
                }
            })?;
            if let Some(reply) = unfit {
                return Err(reply.error().map_or_else(|| self.link.garbled(), |error| self.link.refused(error)));
            }
        }
    }
}

struct ComparingWalk<'a> {
    order: &'a ServerComparison,
    sides: [ComparedServer; 2],
    keys: usize,
    differences: u64,
    shown: Instant,
}

impl ComparingWalk<'_> {
    fn report(&mut self, line: &str) {
        self.differences += 1;
        if self.differences <= self.order.most_named {
            // The reader of a pipe may have left.
            _ = writeln!(std::io::stdout(), "{line}");
        }
    }

    /// Returns how many there are.
    fn libraries(&mut self) -> Result<usize, ServerFault> {
        let (here, there) = (self.sides[0].link.libraries()?, self.sides[1].link.libraries()?);
        let names = BTreeSet::from_iter(here.keys().chain(there.keys()));
        for name in &names {
            let how = match (here.get(*name), there.get(*name)) {
                (_, None) => format!("is only on {}", self.order.from.node),
                (None, _) => format!("is only on {}", self.order.with.node),
                (a, b) if a == b => continue,
                _ => "differs in its code".to_owned(),
            };
            self.report(&format!("the function library {} {how}", shown_library(name)));
        }
        Ok(names.len())
    }

    fn database(&mut self, database: u32) -> Result<(), ServerFault> {
        for side in &mut self.sides {
            side.has_database = side.link.has_database(database)?;
        }
        let (mut seen, hashers) = (HashSet::new(), [RandomState::new(), RandomState::new()]);
        for side in 0..2 {
            let ComparedServer { link, has_database, .. } = &mut self.sides[side];
            let mut next = (*has_database && link.ask(&[&"DBSIZE"])?.number() != Some(0)).then_some(0);
            while let Some(cursor) = next {
                let (cursor, mut keys) = self.sides[side].link.scan(database, cursor)?;
                keys.retain(|key| seen.insert(hashers.each_ref().map(|hasher| hasher.hash_one(key))));
                keys.chunks(BATCH_KEYS).try_for_each(|keys| self.batch(keys.to_vec()))?;
                next = (cursor != 0).then_some(cursor);
            }
        }
        Ok(())
    }

    fn batch(&mut self, mut keys: Vec<DatabaseKey>) -> Result<(), ServerFault> {
        self.keys += keys.len();
        let (hasher, names) = (RandomState::new(), [&*self.order.from.node, &*self.order.with.node]);
        let mut pauses = PAUSES.into_iter();
        while !keys.is_empty() {
            let (here, there) = (self.sides[0].digests(&keys, &hasher)?, self.sides[1].digests(&keys, &hasher)?);
            let found = here.iter().zip(&there).map(|(here, there)| here.difference(there, names));
            let differences: Vec<_>;
            (keys, differences) = keys.into_iter().zip(found).filter_map(|(key, how)| Some((key, how?))).unzip();
            match pauses.next().filter(|_| !keys.is_empty() && self.differences <= self.order.most_named) {
                Some(pause) => std::thread::sleep(pause),
                None => keys.drain(..).zip(differences).for_each(|(key, how)| self.report(&format!("{key} {how}"))),
            }
        }
        if self.shown.elapsed() >= PROGRESS {
            eprintln!("{} keys are compared so far, with {} differences", self.keys, self.differences);
            self.shown = Instant::now();
        }
        Ok(())
    }
}
