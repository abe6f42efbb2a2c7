//! The requests that a shard runs for a transaction over several shards, and their replies, as bytes. Pure.
//!
//! ```text
//!   request   u8 kind │ by kind:  check              u8 flags │ u8 database │ packed transaction
//!                                 await keys         as check, with 4 × the ms of its claim as flags
//!                                 commands, collect  u8 protocol │ u8 is limited │ packed transaction
//!                                 changes            u16 flushed databases, 0xFFFF for all │ lent entries
//!                                 further changes    32 bytes of flushed databases │ lent entries
//!                                 flush, begin flush u8 database
//!                                 lend               field: listings │ fields: inner keys
//!                                 works              fields: atomic work
//!                                 layout             u8 whether it waits for a lock
//!                                 sweep, census      a layout; sets of rules
//!                                 prepare            u8 protocol │ u8 flags │ u64 rehearsed, time, before, at │
//!                                                    field: inner keys │ a check
//!                                 commands at        u8 protocol │ u8 is limited │ u64 time │ packed transaction
//!                                 publishing         u64 origin, number │ field: hashes of keys │ a share, or nothing
//!                                 lend small         as lend
//!                                 distant            see `atomic/distant.rs`
//!                                 capture            see `capture.rs`
//! ```
//!
//! Whatever is read may come from another node. Not here: running them (`cluster/requests/spanning.rs`), and which of
//! them a transaction needs (`coordinate/spanning/`).

use gridkv_cluster::spanning::clock::ShardTime;
use gridkv_cluster::spanning::step::PASSED;
use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_field, take_numbers, take_u64};
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::hash::KeyHash;
use gridkv_net::resp::Protocol;

use super::capture::CaptureStep;
use crate::messages::CoreMessages;

/// The first byte of each in the log, beside those of `cluster/requests/encoding.rs`.
pub(crate) const SHARE_FORM: u8 = 13;
/// Most bytes of replies, and of changes, that a shard tells with a lock.
pub(crate) const MOST_FORESEEN: usize = 1 << 20;
/// Most bytes of all shares of a transaction that are not staged, and of what one shard lends to another node. With
/// their heads they fit into one message.
pub(crate) const MOST_SHARED: usize = 48 << 20;
/// The longest claim of [`ShareRequest::AwaitKeys`].
pub(crate) const MOST_CLAIM_MS: u8 = 63;
const ALL_DATABASES: u8 = u8::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareRequest<'a> {
    /// Whether the watched keys are unchanged, and the commands may run. The reply is a [`CheckReply`].
    Check {
        packed: &'a [u8],
        takes_memory: bool,
        sets_expiry: bool,
        /// The database whose keys are counted; `None` for all.
        counted: Option<Database>,
    },
    /// Waits for the locks of the watched keys, and claims those for at least 1 ms after their release.
    AwaitKeys { claim_ms: u8, packed: &'a [u8] },
    /// Runs commands. The reply has a field for each: the number that it sets besides, and its reply.
    Commands { packed: &'a [u8], protocol: Protocol, is_limited: bool },
    /// The same for commands that only read. A first field has the `WATCH` state of each of their keys.
    Collect { packed: &'a [u8], protocol: Protocol, is_limited: bool },
    /// Flushes the databases of a bit set, and takes over what work has changed on lent keys.
    Changes { flushed: DatabaseSet, entries: &'a [u8] },
    /// Deletes the keys of a database.
    Flush(Database),
    /// Lends these keys, and the names for some listings. The first field has those.
    Lend(&'a [u8]),
    /// Runs the first few of these works, at least one. The reply has a field for each.
    Works(&'a [u8]),
    /// The reply is the shard's copy of the layout, or empty. `is_final` waits for a change that is under way.
    Layout { is_final: bool },
    /// Lends the keys of the next step of a layout's move, like `Lend`.
    Sweep(&'a [u8]),
    /// The reply is a [`ShardCensus`](super::layout::ShardCensus).
    Census(&'a [u8]),
    /// If it passes, the reply is a [`PreparedShare`], and then that of its check.
    Prepare(Preparation<'a>),
    /// As `Commands`, at the time of their transaction.
    CommandsAt { time: Millis, packed: &'a [u8], protocol: Protocol, is_limited: bool },
    /// A share of work with messages, without [`SHARE_FORM`]; it may be empty. The reply is a field
    /// with the names that were noted for the keys before, and then that of the share.
    Publishing { name: TicketName, hashes: &'a [u8], share: &'a [u8] },
    /// As `Lend`, but of a large collection another node gets only the name.
    LendSmall(&'a [u8]),
    /// The bytes of [`DistantSteps`](super::atomic::distant::DistantSteps).
    Distant(&'a [u8]),
    /// Gives the shard a flush mark, so that its primary deletes the keys of a database in slices.
    BeginFlush(Database),
    /// The reply is the number of keys that a flush has yet to delete, or empty without a mark.
    FlushRest,
    /// It must run at the primary.
    Capture(CaptureStep),
}

/// A check that also finds what could go wrong after the commit, and tells the shard's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Preparation<'a> {
    /// A [`ShareRequest::Check`], without [`SHARE_FORM`].
    pub(crate) check: &'a [u8],
    /// Fields: the inner keys whose deadlines matter, besides the watched ones. `None` if they are too long to send.
    pub(crate) keys: Option<&'a [u8]>,
    /// So many commands of the check are run and undone.
    pub(crate) rehearsed: u64,
    pub(crate) protocol: Protocol,
    pub(crate) is_limited: bool,
    /// For keys that are not locked: the time of the transaction, and the first deadline in its other shards. If any
    /// key ends between that time and the shard's own, the reply is [`CheckReply::Outdated`].
    pub(crate) time: Millis,
    pub(crate) before: Millis,
    /// The commands are rehearsed at this time, or at the shard's own if that is earlier.
    pub(crate) at: Millis,
    /// Whether the coordinator wants their replies, to know them before the commit.
    pub(crate) tells: bool,
}

/// What a shard tells of a [`Preparation`] that has passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PreparedShare {
    /// Its primary's clock.
    pub(crate) now: Millis,
    /// The first deadline of the keys and their fields.
    pub(crate) first_end: Millis,
    /// See [`Store::room_to_finish`](gridkv_engine::store::Store::room_to_finish).
    pub(crate) room_to_finish: u64,
    /// Of the commands that were rehearsed.
    pub(crate) reply_bytes: u64,
    /// Their replies, as a share gives them; empty unless they are wanted, and at most [`MOST_FORESEEN`] bytes.
    pub(crate) replies: Vec<u8>,
    /// If a further run could give other replies: the entries of a [`ShareRequest::Changes`] that fit these.
    pub(crate) changes: Option<Vec<u8>>,
}

impl PreparedShare {
    pub(crate) fn time(&self) -> ShardTime {
        ShardTime { now: self.now, first_end: self.first_end }
    }

    pub(crate) fn write(&self, to: &mut Vec<u8>) {
        to.push(PASSED);
        to.extend(
            [self.now, self.first_end, self.room_to_finish, self.reply_bytes].map(u64::to_le_bytes).as_flattened(),
        );
        push_field(to, &self.replies);
        push_field(to, &self.changes.as_ref().map_or(Vec::new(), |changes| [&[1], &changes[..]].concat()));
    }

    /// Takes it from the start of a reply.
    pub(crate) fn take(from: &mut &[u8]) -> Option<PreparedShare> {
        from.split_off_first().filter(|first| **first == PASSED)?;
        let [now, first_end, room_to_finish, reply_bytes] = take_numbers(from)?;
        let (replies, changes) = (take_field(from)?.to_vec(), take_field(from)?.get(1..).map(<[u8]>::to_vec));
        Some(PreparedShare { now, first_end, room_to_finish, reply_bytes, replies, changes })
    }
}

impl<'a> ShareRequest<'a> {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let number = |database: Option<Database>| database.map_or(ALL_DATABASES, |it| it.index() as u8);
        let mut middle = Vec::new();
        let (head, rest): ([u8; 3], &[u8]) = match self {
            ShareRequest::Check { packed, takes_memory, sets_expiry, counted } => {
                ([0, u8::from(takes_memory) + 2 * u8::from(sets_expiry), number(counted)], packed)
            }
            ShareRequest::AwaitKeys { claim_ms, packed } => ([0, claim_ms << 2, ALL_DATABASES], packed),
            ShareRequest::Commands { packed, protocol, is_limited } => {
                ([1, protocol.flag(), is_limited.into()], packed)
            }
            ShareRequest::Collect { packed, protocol, is_limited } => ([2, protocol.flag(), is_limited.into()], packed),
            ShareRequest::Changes { flushed, entries } => match flushed.0 {
                [first, second, ..] if flushed == usual_databases([first, second]) => ([3, first, second], entries),
                bits => {
                    middle.extend(bits);
                    ([18, 0, 0], entries)
                }
            },
            ShareRequest::Flush(database) => ([4, number(Some(database)), 0], &[]),
            ShareRequest::Lend(wanted) => ([5, 0, 0], wanted),
            ShareRequest::Works(works) => ([6, 0, 0], works),
            ShareRequest::Layout { is_final } => ([7, is_final.into(), 0], &[]),
            ShareRequest::Sweep(layout) => ([8, 0, 0], layout),
            ShareRequest::Census(question) => ([9, 0, 0], question),
            ShareRequest::Prepare(Preparation {
                check,
                keys,
                rehearsed,
                protocol,
                is_limited,
                time,
                before,
                at,
                tells,
            }) => {
                middle.extend([rehearsed, time, before, at].map(u64::to_le_bytes).as_flattened());
                push_field(&mut middle, keys.unwrap_or_default());
                (
                    [10, protocol.flag(), u8::from(is_limited) + 2 * u8::from(keys.is_some()) + 4 * u8::from(tells)],
                    check,
                )
            }
            ShareRequest::CommandsAt { time, packed, protocol, is_limited } => {
                middle.extend(time.to_le_bytes());
                ([11, protocol.flag(), is_limited.into()], packed)
            }
            ShareRequest::Publishing { name, hashes, share } => {
                name.write(&mut middle);
                push_field(&mut middle, hashes);
                ([12, 0, 0], share)
            }
            ShareRequest::LendSmall(wanted) => ([13, 0, 0], wanted),
            ShareRequest::Distant(steps) => ([14, 0, 0], steps),
            ShareRequest::BeginFlush(database) => ([15, number(Some(database)), 0], &[]),
            ShareRequest::FlushRest => ([16, 0, 0], &[]),
            ShareRequest::Capture(step) => {
                let [first, second] = step.write(&mut middle);
                ([17, first, second], &[])
            }
        };
        [&[SHARE_FORM][..], &head, &middle, rest].concat()
    }

    /// Reads the bytes behind [`SHARE_FORM`].
    pub(crate) fn read(bytes: &'a [u8]) -> Option<ShareRequest<'a>> {
        let (&[kind, first, second], mut rest) = bytes.split_first_chunk()?;
        let (protocol, is_limited) = (Protocol::from_flag(first), second != 0);
        Some(match kind {
            0 if first >> 2 != 0 => ShareRequest::AwaitKeys { claim_ms: first >> 2, packed: rest },
            0 => ShareRequest::Check {
                packed: rest,
                takes_memory: first & 1 != 0,
                sets_expiry: first & 2 != 0,
                counted: Database::any(second),
            },
            1 => ShareRequest::Commands { packed: rest, protocol, is_limited },
            2 => ShareRequest::Collect { packed: rest, protocol, is_limited },
            3 => ShareRequest::Changes { flushed: usual_databases([first, second]), entries: rest },
            4 => ShareRequest::Flush(Database::any(first)?),
            5 => ShareRequest::Lend(rest),
            6 => ShareRequest::Works(rest),
            7 => ShareRequest::Layout { is_final: first != 0 },
            8 => ShareRequest::Sweep(rest),
            9 => ShareRequest::Census(rest),
            10 => {
                let [rehearsed, time, before, at] = take_numbers(&mut rest)?;
                let (keys, check) = (take_field(&mut rest)?, rest);
                let (keys, is_limited, tells) = ((second & 2 != 0).then_some(keys), second & 1 != 0, second & 4 != 0);
                ShareRequest::Prepare(Preparation {
                    check,
                    keys,
                    rehearsed,
                    protocol,
                    is_limited,
                    time,
                    before,
                    at,
                    tells,
                })
            }
            11 => ShareRequest::CommandsAt { time: take_u64(&mut rest)?, packed: rest, protocol, is_limited },
            12 => {
                let ([origin, number], hashes) = (take_numbers(&mut rest)?, take_field(&mut rest)?);
                ShareRequest::Publishing { name: TicketName { origin, number }, hashes, share: rest }
            }
            13 => ShareRequest::LendSmall(rest),
            14 => ShareRequest::Distant(rest),
            15 => ShareRequest::BeginFlush(Database::any(first)?),
            16 => ShareRequest::FlushRest,
            17 => ShareRequest::Capture(CaptureStep::read([first, second], rest)?),
            18 => {
                let (bits, entries) = rest.split_first_chunk()?;
                ShareRequest::Changes { flushed: DatabaseSet(*bits), entries }
            }
            _ => return None,
        })
    }
}

/// The set that two bytes stand for.
fn usual_databases(bits: [u8; 2]) -> DatabaseSet {
    let mut set = if bits == [u8::MAX; 2] { DatabaseSet::ALL } else { DatabaseSet::NONE };
    set.0[..2].copy_from_slice(&bits);
    set
}

/// Appends the reply to one command of a share, with the number that it sets besides.
pub(crate) fn push_shared(to: &mut Vec<u8>, aux: i64, reply: &[u8]) {
    to.extend(((size_of::<i64>() + reply.len()) as u32).to_le_bytes());
    to.extend(aux.to_le_bytes());
    to.extend_from_slice(reply);
}

/// Notes the keys of a [`ShareRequest::Publishing`], and appends the start of its reply.
pub(crate) fn note_publisher(
    messages: &mut CoreMessages,
    now: Millis,
    (name, hashes): (TicketName, &[u8]),
    reply: &mut Vec<u8>,
) {
    let (keys, mut names) = (hashes.as_chunks().0.iter().map(|hash| KeyHash(u64::from_le_bytes(*hash))), Vec::new());
    messages.note_publisher(now, name, keys).into_iter().for_each(|name| name.write(&mut names));
    push_field(reply, &names);
}

/// The reply to [`ShareRequest::Check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CheckReply {
    Passed {
        /// The keys of the database that was asked for, and of all.
        keys: [u64; 2],
        /// The error for a write that needs room, if there is none.
        full: Option<String>,
    },
    WatchFailed,
    /// The commands might change more than a record holds.
    TooLarge,
    Refused(String),
    /// See [`Preparation::time`].
    Outdated,
}

impl CheckReply {
    pub(crate) fn write(&self, to: &mut Vec<u8>) {
        match self {
            CheckReply::Passed { keys, full } => {
                to.push(PASSED);
                to.extend(keys.map(u64::to_le_bytes).as_flattened());
                to.extend(full.iter().flat_map(|text| text.bytes()));
            }
            CheckReply::WatchFailed => to.push(1),
            CheckReply::TooLarge => to.push(2),
            CheckReply::Refused(text) => to.extend([3].into_iter().chain(text.bytes())),
            CheckReply::Outdated => to.push(4),
        }
    }

    pub(crate) fn read(bytes: &[u8]) -> CheckReply {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match bytes {
            [PASSED, rest @ ..] if rest.len() >= 16 => {
                let (counts, full) = rest.split_at(16);
                let keys = [0, 1].map(|at| u64::from_le_bytes(counts.as_chunks().0[at]));
                CheckReply::Passed { keys, full: (!full.is_empty()).then(|| text(full)) }
            }
            [1] => CheckReply::WatchFailed,
            [2] => CheckReply::TooLarge,
            [3, rest @ ..] => CheckReply::Refused(text(rest)),
            [4] => CheckReply::Outdated,
            _ => CheckReply::Refused("TRYAGAIN the reply of another node cannot be read; nothing was done".into()),
        }
    }
}

/// The first byte of the reply to a `Collect` or a `Lend`.
pub(crate) const READ_DONE: u8 = 0;
/// The rest is the error for the client.
pub(crate) const READ_REFUSED: u8 = 1;
/// There is more to lend than may travel.
pub(crate) const READ_TOO_LARGE: u8 = 2;

#[cfg(test)]
mod tests {
    use gridkv_engine::hash::Keyspace;
    use gridkv_engine::store::{CaptureQuestion, GroupSize, RemoteEntry};

    use super::*;
    use crate::data::atomic::remote_reads::{KeyListing, ListingExtent, RemoteRead};
    use crate::data::layout::ShardCensus;
    use crate::recorded::{assert_each_variant, assert_recorded};

    #[test]
    fn each_request_and_reply_is_read_as_it_was_written_and_has_its_recorded_bytes() {
        use ShareRequest::*;
        let (packed, protocol, third) = (&b"packed"[..], Protocol::Resp3, Database::new(3).unwrap());
        let requests = [
            Check { packed, takes_memory: true, sets_expiry: false, counted: Some(third) },
            Check { packed, takes_memory: false, sets_expiry: true, counted: None },
            Commands { packed, protocol, is_limited: true },
            Collect { packed, protocol, is_limited: false },
            Changes { flushed: usual_databases([1, 0x80]), entries: b"entries" },
            Flush(third),
            Lend(b"keys"),
            Works(b"works"),
            Layout { is_final: true },
            Sweep(b"layout"),
            Census(b"rules"),
        ];
        let (check, keys) = (&b"check"[..], Some(&b"keys"[..]));
        let preparation = Preparation {
            check,
            keys,
            rehearsed: 2,
            protocol,
            is_limited: true,
            time: 3,
            before: 4,
            at: 5,
            tells: true,
        };
        let later = [
            Prepare(preparation),
            Prepare(Preparation { keys: None, is_limited: false, tells: false, ..preparation }),
            CommandsAt { time: 5, packed, protocol, is_limited: true },
            Publishing { name: TicketName { origin: 6, number: 7 }, hashes: b"one hash", share: b"share" },
            LendSmall(b"keys"),
            Distant(b"steps"),
        ];
        let of_flushes = [BeginFlush(third), FlushRest];
        assert_recorded("flushes-10.txt", &of_flushes, |request, to| to.extend(request.to_bytes()));
        of_flushes.iter().for_each(|it| assert_eq!(ShareRequest::read(&it.to_bytes()[1..]), Some(*it)));
        let question = CaptureQuestion { id: 1, holder: 2, number: 3, walks: false, is_exact: true };
        let of_captures = [CaptureStep::Begin(1), CaptureStep::Read(question), CaptureStep::End(1)].map(Capture);
        assert_recorded("captures-10.txt", &of_captures, |request, to| to.extend(request.to_bytes()));
        of_captures.iter().for_each(|it| assert_eq!(ShareRequest::read(&it.to_bytes()[1..]), Some(*it)));
        let wait = AwaitKeys { claim_ms: MOST_CLAIM_MS, packed };
        assert_recorded("waits-11.txt", &[wait], |request, to| to.extend(request.to_bytes()));
        assert_eq!(ShareRequest::read(&wait.to_bytes()[1..]), Some(wait));
        assert_each_variant!(
            requests.into_iter().chain(later).chain(of_flushes).chain(of_captures).chain([wait]),
            AwaitKeys { .. },
            Capture(_),
            Check { .. },
            Commands { .. },
            Collect { .. },
            Changes { .. },
            Flush(_),
            BeginFlush(_),
            FlushRest,
            Lend(_),
            Works(_),
            Layout { .. },
            Sweep(_),
            Census(_),
            Prepare(_),
            CommandsAt { .. },
            Publishing { .. },
            LendSmall(_),
            Distant(_)
        );
        assert_recorded("shares-9.txt", &later, |request, to| to.extend(request.to_bytes()));
        let (prepared, mut answers) = (
            PreparedShare {
                now: 1,
                first_end: 2,
                room_to_finish: 3,
                reply_bytes: 4,
                replies: b"replies".into(),
                changes: Some(b"changes".into()),
            },
            [Vec::new(), Vec::new()],
        );
        prepared.write(&mut answers[0]);
        CheckReply::Outdated.write(&mut answers[1]);
        assert_eq!(PreparedShare::take(&mut &answers[0][..]), Some(prepared));
        assert_eq!(CheckReply::read(&answers[1]), CheckReply::Outdated);
        let step = KeyListing { database: third, extent: ListingExtent::Step(b"k*".into(), KeyHash(6), 7) };
        assert_eq!(KeyListing::read(&step.to_bytes()).as_ref(), Some(&step));
        let payloads = [&answers[..], &[step.to_bytes()]].concat();
        assert_recorded("share-payloads-9.txt", &payloads, |bytes, to| to.extend(bytes));
        requests.iter().chain(&later).for_each(|it| assert_eq!(ShareRequest::read(&it.to_bytes()[1..]), Some(*it)));
        assert_recorded("shares-8.txt", &requests, |request, to| to.extend(request.to_bytes()));
        let passed = |full| CheckReply::Passed { keys: [1, 2], full };
        let refused = CheckReply::Refused("OOM".into());
        let replies =
            [passed(None), passed(Some("OOM".into())), CheckReply::WatchFailed, CheckReply::TooLarge, refused];
        assert_recorded("share-checks-8.txt", &replies, |reply, to| {
            let start = to.len();
            reply.write(to);
            assert_eq!(CheckReply::read(&to[start..]), *reply);
        });
    }

    #[test]
    fn listings_loans_and_censuses_have_their_recorded_bytes() {
        let listing = |extent| KeyListing { database: Database::new(3).unwrap(), extent }.to_bytes();
        let absent = |key: u8| RemoteEntry::read_all(&[4, 0, 1, 0, key, 0], Keyspace::default(), false).unwrap();
        let (mut loan, mut census) = (Vec::new(), Vec::new());
        RemoteRead { entries: absent(b'a'), names: absent(b'b'), numbers: vec![7] }.write(&mut loan);
        let sizes = vec![GroupSize { keys: 4, bytes: 5 }];
        ShardCensus { sizes, memory: (2, 3), has_feed_readers: true }.write(&mut census);
        let [count, matching] = [ListingExtent::Count, ListingExtent::Matching(b"k*".into())].map(listing);
        let samples = [count, matching, loan, census, vec![READ_DONE, READ_REFUSED, READ_TOO_LARGE]];
        assert_recorded("share-payloads-8.txt", &samples, |bytes, to| to.extend(bytes));
    }
}
