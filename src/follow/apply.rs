//! Applies the snapshot and the changes of the primary to this node, through a connection to one of its cores.
//!
//! Not here: the connection to the primary (`link`), and what a command means (`stream`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
use gridkv_engine::command::{CommandContext, Spec};
use gridkv_engine::hash::Keyspace;
use gridkv_engine::rdb::RdbReader;
use gridkv_engine::store::{Store, StoreConfig};
use gridkv_net::feed::{CommandFeed, FeedReply, LoadCounts, RdbLoad, refuses_all};
use gridkv_net::resp::{DecodeLimits, Decoder, ParsedInput, Protocol, Writer};

use super::PrimaryLink;
use super::failure::LinkError;
use super::stream::{StreamStep, step};
use crate::clock::unix_ms;

/// Time between two lines of progress in the log.
const PROGRESS: Duration = Duration::from_secs(10);
/// Names of commands that are counted one by one.
const MOST_NAMES: usize = 256;

/// What a reply of this node is about.
enum Applied {
    /// A key of the snapshot.
    Copied,
    /// A change, and the position behind it.
    Change(&'static str, u64),
    /// Without this the rest makes no sense.
    Vital,
    /// Somebody waits for the reply.
    Question,
}

/// Makes the function that gets this node's replies.
fn judge(
    link: Arc<PrimaryLink>,
    refusal: Arc<Mutex<Option<String>>>,
    answers: Sender<FeedReply>,
) -> impl FnMut(Applied, FeedReply) + Send {
    let mut told = Vec::new();
    move |about, reply| {
        let (name, is_vital) = match about {
            Applied::Question => return drop(answers.send(reply)),
            Applied::Change(name, upto) => {
                link.applied.store(upto, Ordering::Relaxed);
                (name, false)
            }
            Applied::Copied => ("set", false),
            Applied::Vital => ("flushall", true),
        };
        let FeedReply::Error(text) = reply else { return };
        if is_vital || refuses_all(&text) {
            refusal.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(text);
            return;
        }
        link.left_out.fetch_add(1, Ordering::Relaxed);
        if !told.contains(&name) {
            told.push(name);
            tracing::warn!(command = name, error = text, "a change of the primary failed here; others are not logged");
        }
    }
}

/// The connection to this node. It outlives those to the primary.
pub(super) struct Applier {
    link: Arc<PrimaryLink>,
    keyspace: Keyspace,
    /// Longest value that this node takes.
    max_value: usize,
    decoder: Decoder,
    /// The position in the primary's history behind the last change that was read.
    position: u64,
    feed: CommandFeed<Applied>,
    answers: Receiver<FeedReply>,
    /// Why this node refuses all writes, if it does.
    refusal: Arc<Mutex<Option<String>>>,
    /// The database that the connection to this node has selected.
    database: u64,
    /// The primary has selected a database that does not exist here.
    is_out_of_reach: bool,
    /// Commands that do not exist here, and how often they came.
    left_out: BTreeMap<String, u64>,
}

impl Applier {
    pub(super) fn start(
        link: Arc<PrimaryLink>,
        node: UnixStream,
        keyspace: Keyspace,
        max_value: usize,
    ) -> io::Result<Applier> {
        let (refusal, (answer, answers)) = (Arc::new(Mutex::new(None)), channel());
        let from = node.try_clone()?;
        let feed = CommandFeed::start(node, from, judge(link.clone(), refusal.clone(), answer))?;
        Ok(Applier {
            link,
            keyspace,
            max_value,
            decoder: Decoder::new(),
            position: 0,
            feed,
            answers,
            refusal,
            database: 0,
            is_out_of_reach: false,
            left_out: BTreeMap::new(),
        })
    }

    /// Removes all data of this node, and forgets what it has refused.
    pub(super) fn empty(&mut self) -> Result<(), LinkError> {
        self.question(&[b"ECHO", b""])?;
        *self.refusal.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.feed.send(&[b"FLUSHALL"], Applied::Vital).map_err(LinkError::Node)
    }

    /// Sends the keys of a snapshot.
    pub(super) fn load(&mut self, snapshot: &mut RdbReader<impl Read>) -> Result<LoadCounts, LinkError> {
        let (link, mut told) = (self.link.clone(), Instant::now());
        let mut load = RdbLoad::new(self.database, self.max_value);
        let copied = loop {
            match snapshot.next_item() {
                Ok(Some(item)) => {
                    // The changes that follow may prolong a key that has expired meanwhile.
                    let sent = load.send(&item, 0, &mut self.feed, |_| Applied::Copied);
                    self.database = load.database();
                    sent.map_err(LinkError::Node)?;
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
            if load.counts.strings.is_multiple_of(1024) && told.elapsed() > PROGRESS {
                told = Instant::now();
                let megabytes = |bytes: u64| bytes >> 20;
                let (copied, all) = (link.numbers().copied_bytes, link.numbers().copy_bytes);
                tracing::info!(
                    strings = load.counts.strings,
                    copied_mb = megabytes(copied),
                    of_mb = megabytes(all),
                    "copying"
                );
            }
            self.check()?;
        };
        copied?;
        Ok(load.counts)
    }

    /// Expects the changes behind `position`, on a new connection to the primary.
    pub(super) fn resume(&mut self, position: u64) {
        (self.decoder, self.position) = (Decoder::new(), position);
        self.link.read.store(position, Ordering::Relaxed);
        self.link.applied.store(position, Ordering::Relaxed);
    }

    /// Applies the whole changes in `input` and removes them. Returns whether the primary asks how far this node is.
    pub(super) fn changes(&mut self, input: &mut Vec<u8>) -> Result<bool, LinkError> {
        let mut spans = Vec::new();
        let (mut begin, mut is_asked) = (0, false);
        loop {
            let parsed = self.decoder.parse(&input[begin..], &DecodeLimits::default(), &mut spans);
            let parsed = parsed.map_err(|error| LinkError::Refused(error.to_string()))?;
            let (ParsedInput::Command { consumed }
            | ParsedInput::Line { consumed }
            | ParsedInput::Nothing { consumed }) = parsed
            else {
                break;
            };
            let raw = &input[begin..begin + consumed];
            begin += consumed;
            // Before the command runs, as Redis counts it.
            self.position += consumed as u64;
            let at = self.position;
            if matches!(parsed, ParsedInput::Command { .. }) {
                let args: Vec<&[u8]> = spans.iter().map(|span| span.of(raw)).collect();
                is_asked |= self.change(&args, raw, at)?;
            }
            self.link.read.store(at, Ordering::Relaxed);
        }
        input.drain(..begin);
        self.feed.flush().map_err(LinkError::Node)?;
        self.check()?;
        Ok(is_asked)
    }

    /// Applies one change, which ends at `upto`. Returns whether the primary asks how far this node is.
    fn change(&mut self, args: &[&[u8]], raw: &[u8], upto: u64) -> Result<bool, LinkError> {
        let found = step(args, unix_ms());
        match found {
            StreamStep::Select(number) => {
                self.is_out_of_reach = number > 15;
                if !self.is_out_of_reach {
                    self.select(number)?;
                }
            }
            StreamStep::Acknowledge => return Ok(true),
            StreamStep::CopyAgain => return Err(LinkError::Exchanged),
            StreamStep::Nothing => {}
            _ if self.is_out_of_reach => self.leave_out("commands on databases above 15"),
            StreamStep::Forward(spec) => {
                self.feed.forward(raw, Applied::Change(spec.name, upto)).map_err(LinkError::Node)?;
                return Ok(false);
            }
            StreamStep::As(words, spec) => {
                let words: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
                self.feed.send(&words, Applied::Change(spec.name, upto)).map_err(LinkError::Node)?;
                return Ok(false);
            }
            StreamStep::Across(spec) => self.across(spec, args, upto)?,
            StreamStep::Replaced(key) => {
                self.leave_out(&String::from_utf8_lossy(args[0]));
                self.feed.send(&[b"DEL", key], Applied::Change("del", upto)).map_err(LinkError::Node)?;
            }
            StreamStep::Unknown => self.leave_out(&String::from_utf8_lossy(args[0])),
        }
        Ok(false)
    }

    fn select(&mut self, number: u64) -> Result<(), LinkError> {
        if number != self.database {
            let sent = self.feed.send(&[b"SELECT", number.to_string().as_bytes()], Applied::Vital);
            sent.map_err(LinkError::Node)?;
            self.database = number;
        }
        Ok(())
    }

    /// Runs a command whose keys may be in several shards.
    fn across(&mut self, spec: &'static Spec, args: &[&[u8]], upto: u64) -> Result<(), LinkError> {
        let applied = || Applied::Change(spec.name, upto);
        if spec.name == "bitop" {
            let mut sources = Vec::new();
            for key in &args[3..] {
                sources.push(self.read(key)?.unwrap_or_default().0);
            }
            let result = combined(self.keyspace, spec, args, &sources);
            let words: &[&[u8]] = if result.is_empty() { &[b"DEL", args[2]] } else { &[b"SET", args[2], &result] };
            return self.feed.send(words, applied()).map_err(LinkError::Node);
        }
        let (from, to) = (args[1], args[2]);
        let value = self.read(from)?;
        let before = self.database;
        let other = args.iter().skip(3).position(|word| word.eq_ignore_ascii_case(b"db"));
        let other = other.and_then(|at| std::str::from_utf8(args.get(at + 4)?).ok()?.parse().ok());
        if let Some(number) = other.filter(|number| *number < 16) {
            self.select(number)?;
        }
        let sent = match value {
            // The primary has a value of another type under this key. It is under the other one now.
            None => self.feed.send(&[b"DEL", to], applied()),
            Some((value, expires_at)) => {
                let expiry = expires_at.to_string();
                let words: [&[u8]; 5] = [b"SET", to, &value, b"PXAT", expiry.as_bytes()];
                self.feed.send(&words[..if expires_at == 0 { 3 } else { 5 }], applied())
            }
        };
        sent.map_err(LinkError::Node)?;
        self.select(before)?;
        if spec.name != "copy" && from != to {
            self.feed.send(&[b"DEL", from], applied()).map_err(LinkError::Node)?;
        }
        Ok(())
    }

    /// The value and expiry of a key of this node, after all changes until now.
    fn read(&mut self, key: &[u8]) -> Result<Option<(Vec<u8>, u64)>, LinkError> {
        // Not GET, for which keys expire.
        let value = self.question(&[b"GETRANGE", key, b"0", b"-1"])?;
        let expiry = self.question(&[b"PEXPIRETIME", key])?;
        Ok(match (value, expiry) {
            (FeedReply::Value(Some(value)), FeedReply::Number(expiry @ -1..)) => {
                Some((value, u64::try_from(expiry).unwrap_or_default()))
            }
            _ => None,
        })
    }

    /// Sends a command to this node, and waits for its reply.
    pub(super) fn question(&mut self, words: &[&[u8]]) -> Result<FeedReply, LinkError> {
        self.feed.send(words, Applied::Question).and_then(|()| self.feed.flush()).map_err(LinkError::Node)?;
        self.answers.recv().map_err(|_| LinkError::Node(ErrorKind::BrokenPipe.into()))
    }

    /// Waits until everything sent to this node is applied.
    pub(super) fn settle(&mut self) -> Result<(), LinkError> {
        self.question(&[b"ECHO", b""])?;
        self.check()?;
        self.link.applied.store(self.position, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if this node refuses all writes.
    fn check(&self) -> Result<(), LinkError> {
        match self.refusal.lock().unwrap_or_else(PoisonError::into_inner).take() {
            Some(text) => Err(LinkError::NoRoom(text)),
            None => Ok(()),
        }
    }

    /// Counts a command that does not exist here, and logs its name the first time.
    fn leave_out(&mut self, name: &str) {
        self.link.left_out.fetch_add(1, Ordering::Relaxed);
        let name: String = name.chars().take(64).collect::<String>().to_ascii_lowercase();
        if let Some(count) = self.left_out.get_mut(&name) {
            *count += 1;
        } else if self.left_out.len() < MOST_NAMES {
            tracing::warn!(
                command = name,
                "a command of the primary does not exist here and is left out; others follow"
            );
            self.left_out.insert(name, 1);
        }
    }

    /// Applies the rest and ends the connection to this node.
    pub(super) fn finish(self) {
        let left_out: Vec<String> = self.left_out.iter().map(|(name, count)| format!("{count} {name}")).collect();
        let position = self.position;
        match self.feed.finish() {
            Ok(()) => tracing::info!(position, left_out = left_out.join(", "), "this node no longer follows a primary"),
            Err(error) => tracing::error!(%error, position, "the last changes of the primary may be missing"),
        }
    }
}

/// The result of BITOP on these values, computed in a store of its own.
fn combined(keyspace: Keyspace, spec: &Spec, args: &[&[u8]], sources: &[Vec<u8>]) -> Vec<u8> {
    let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), ..StoreConfig::default() };
    let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).expect("the default backend exists");
    let (mut store, now) = (Store::new(config, backend), unix_ms());
    for (key, value) in args[3..].iter().zip(sources).filter(|(_, value)| !value.is_empty()) {
        // The store has no limit, and the value comes from another one.
        let _ = store.set(store.locate(key), key, value, 0, now);
    }
    let mut reply = Vec::new();
    let out = &mut Writer::new(Protocol::Resp2, &mut reply);
    if let Some(run) = spec.run {
        run(&mut CommandContext { store: &mut store, args, now, out, aux: 0 });
    }
    let hash = store.locate(args[2]);
    store.get(hash, args[2], now).map(|entry| entry.value.to_vec()).unwrap_or_default()
}
