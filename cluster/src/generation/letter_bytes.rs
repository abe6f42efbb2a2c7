//! The bytes of a [letter](super::letters) to another node. Whatever is read may come from a broken sender.
//!
//! ```text
//!   letter   u16: a shard of the core that it is for │ u8: its kind │ the fields of that kind
//!   list     u32: the number of its items │ the items
//! ```
//!
//! Integers are little endian, and bytes stand behind their length. An order has only the pieces of its own core.
//!
//! Not here: whether a letter fits the state of its reader (`log/shards/post.rs`), and its way (`letter_stream`).

use gridkv_engine::coding::{push_field, take_field, take_numbers, take_u16, take_u32, take_u64};
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::RemoteEntry;

use super::lent::{BorrowedKey, CoreLoan, KeyWish, LentChanges, LoanOrder, LoanRemarks};
use super::letters::{BatchOrder, BatchReport, BatchVerdict, HeldWeights, LetterContent, RanPiece, ReportedShards};
use super::pieces::{
    PieceEnd, PieceRefusal, SequencedRequest, SequencedWay, are_pieces, pieces_of, push_piece, push_written,
};
use super::tag::{BatchNumber, PartTag};
use crate::spanning::tickets::TicketName;

const ADMITTED: u8 = 1;
const ORDER: u8 = 2;
const REPORT: u8 = 3;
const BORROW: u8 = 4;
const LOAN: u8 = 5;
const VERDICT: u8 = 6;
const HELD: u8 = 7;
const WATERMARK: u8 = 8;
/// An order behind its tag.
const SPECULATIVE_ORDER: u8 = 9;

/// Stands for `None` in the place of a number.
const NO_NUMBER: u32 = u32::MAX;

fn push_u32(out: &mut Vec<u8>, number: usize) {
    out.extend((number as u32).to_le_bytes());
}

fn push_list<T>(out: &mut Vec<u8>, items: impl ExactSizeIterator<Item = T>, mut push: impl FnMut(&mut Vec<u8>, T)) {
    push_u32(out, items.len());
    items.for_each(|item| push(out, item));
}

/// Each item takes a byte at least, so a false number of items allocates nothing.
fn take_list<'a, T>(from: &mut &'a [u8], mut take: impl FnMut(&mut &'a [u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..take_u32(from)?).map(|_| take(from)).collect()
}

fn take_byte(from: &mut &[u8]) -> Option<u8> {
    from.split_off_first().copied()
}

impl LetterContent {
    /// Appends the letter to the core of a shard. `is_theirs` says whether that core has the primary of a shard.
    pub(crate) fn write(&self, to: ShardId, is_theirs: impl Fn(ShardId) -> bool, out: &mut Vec<u8>) {
        out.extend(to.0.to_le_bytes());
        match self {
            LetterContent::Admitted(requests) => {
                out.push(ADMITTED);
                push_list(out, requests.iter(), |out, SequencedRequest { home, id, way, bytes }| {
                    out.extend(home.0.to_le_bytes());
                    out.extend(id.to_le_bytes());
                    out.push((*way == SequencedWay::OnLoan).into());
                    push_field(out, bytes);
                });
            }
            LetterContent::Order(order) => write_order(order, is_theirs, out),
            LetterContent::Report(report) => write_report(report, out),
            LetterContent::Borrow(LoanOrder { wall, wishes, homes }) => {
                out.push(BORROW);
                out.extend(wall.to_le_bytes());
                push_list(out, wishes.iter(), |out, wish| {
                    [&wish.key, &wish.check].iter().for_each(|it| push_field(out, it))
                });
                push_list(out, homes.iter(), |out, home| out.extend(home.0.to_le_bytes()));
            }
            LetterContent::Loan(CoreLoan { core, keys }) => {
                out.push(LOAN);
                out.extend(core.to_le_bytes());
                out.push(keys.is_some().into());
                keys.iter().for_each(|keys| push_list(out, keys.iter(), |out, (key, it)| write_loan(key, it, out)));
            }
            LetterContent::Verdict(verdict) => write_verdict(verdict, out),
            LetterContent::Held(HeldWeights { core, watermark, weights }) => {
                out.push(HELD);
                out.extend(core.to_le_bytes());
                out.extend(watermark.to_le_bytes());
                push_list(out, weights.iter(), |out, (number, weight)| {
                    out.extend(number.to_le_bytes());
                    out.extend(weight.to_le_bytes());
                });
            }
            LetterContent::Watermark(BatchNumber { generation, number }) => {
                out.push(WATERMARK);
                out.extend([generation, number].map(|it| it.to_le_bytes()).as_flattened());
            }
        }
    }

    /// A letter, and a shard of the core that it is for. `None` if it is malformed, or names an unknown shard.
    pub(crate) fn read(mut bytes: &[u8], keyspace: Keyspace) -> Option<(ShardId, LetterContent)> {
        let (from, shards) = (&mut bytes, keyspace.shards.get());
        let shard = |from: &mut &[u8]| take_u16(from).filter(|shard| *shard < shards).map(ShardId);
        let to = shard(from)?;
        let content = match take_byte(from)? {
            ADMITTED => LetterContent::Admitted(take_list(from, |from| {
                let (home, id, is_lent, bytes) =
                    (shard(from)?, take_u64(from)?, take_byte(from)? != 0, take_field(from)?);
                let way = if is_lent { SequencedWay::OnLoan } else { SequencedWay::InPieces };
                let is_sound = are_pieces(bytes, shards.into()) && (!is_lent || pieces_of(bytes).count() == 1);
                is_sound.then(|| SequencedRequest { home, id, way, bytes: bytes.into() })
            })?),
            kind @ (ORDER | SPECULATIVE_ORDER) => {
                let tag = if kind == ORDER { None } else { Some(PartTag::read(take_field(from)?)?) };
                let (wall, mut limits) = (take_u64(from)?, Vec::new());
                let requests = take_list(from, |from| {
                    limits.push(take_u32(from)?);
                    let (home, bytes) = (shard(from)?, take_field(from)?);
                    let is_sound = bytes.is_empty() || are_pieces(bytes, shards.into());
                    is_sound.then(|| SequencedRequest { home, id: 0, way: SequencedWay::InPieces, bytes: bytes.into() })
                })?;
                LetterContent::Order(BatchOrder { wall, requests: requests.into(), limits, tag })
            }
            REPORT => LetterContent::Report(read_report(from)?),
            BORROW => LetterContent::Borrow(LoanOrder {
                wall: take_u64(from)?,
                wishes: take_list(from, |it| {
                    Some(KeyWish { key: take_field(it)?.into(), check: take_field(it)?.into() })
                })?,
                homes: take_list(from, shard)?,
            }),
            LOAN => LetterContent::Loan(CoreLoan {
                core: shard(from)?.0,
                keys: match take_byte(from)? {
                    0 => None,
                    _ => Some(take_list(from, |from| read_loan(from, keyspace))?),
                },
            }),
            VERDICT => LetterContent::Verdict(BatchVerdict {
                tag: PartTag::read(take_field(from)?),
                replies: take_list(from, |from| Some((shard(from)?, take_u64(from)?, take_field(from)?.to_vec())))?,
                changes: LentChanges {
                    entries: read_changed(from, keyspace)?,
                    publishers: take_list(from, |from| {
                        take_numbers(from).map(|[hash, origin, number]| (KeyHash(hash), TicketName { origin, number }))
                    })?,
                },
            }),
            HELD => LetterContent::Held(HeldWeights {
                core: shard(from)?.0,
                watermark: take_batch(from)?,
                weights: take_list(from, |from| Some((take_batch(from)?, take_u32(from)?)))?,
            }),
            WATERMARK => {
                LetterContent::Watermark(BatchNumber { generation: take_u64(from)?, number: take_batch(from)? })
            }
            _ => return None,
        };
        from.is_empty().then_some((to, content))
    }
}

/// The number of a batch, which is far from an overflow.
fn take_batch(from: &mut &[u8]) -> Option<u64> {
    take_u64(from).filter(|number| *number < 1 << 62)
}

/// A foreign piece stays as an empty one if an own piece follows, because a report names pieces by their places.
fn write_order(order: &BatchOrder, is_theirs: impl Fn(ShardId) -> bool, out: &mut Vec<u8>) {
    out.push(if order.tag.is_some() { SPECULATIVE_ORDER } else { ORDER });
    order.tag.iter().for_each(|tag| push_field(out, &tag.to_bytes()));
    out.extend(order.wall.to_le_bytes());
    push_list(out, order.requests.iter().zip(&order.limits), |out, (request, limit)| {
        out.extend(limit.to_le_bytes());
        out.extend(request.home.0.to_le_bytes());
        push_written(out, |out| {
            let mut end = out.len();
            for (shard, piece) in pieces_of(&request.bytes) {
                push_piece(out, shard, |out| out.extend_from_slice(if is_theirs(shard) { piece } else { &[] }));
                end = if is_theirs(shard) { out.len() } else { end };
            }
            out.truncate(end);
        });
    });
}

fn write_report(BatchReport { core, postponed, shards, pieces, replies }: &BatchReport, out: &mut Vec<u8>) {
    out.extend([REPORT, *shards as u8]);
    out.extend(core.to_le_bytes());
    push_u32(out, postponed.unwrap_or(NO_NUMBER as usize));
    push_list(out, pieces.iter(), |out, RanPiece { request, nth, end, reply }| {
        [*request, *nth, end.untouched as usize].into_iter().for_each(|number| push_u32(out, number));
        out.push(end.refused.map_or(0, |(_, why)| why as u8));
        out.extend(end.refused.into_iter().flat_map(|(command, _)| command.to_le_bytes()));
        push_field(out, &replies[reply.clone()]);
    });
}

fn read_report(from: &mut &[u8]) -> Option<BatchReport> {
    let shards =
        *[ReportedShards::Unused, ReportedShards::Held, ReportedShards::Sealed].get(take_byte(from)? as usize)?;
    let (core, postponed) = (take_u16(from)?, take_u32(from)?);
    let mut replies = Vec::with_capacity(from.len());
    let pieces = take_list(from, |from| {
        let (request, nth, untouched) = (take_u32(from)? as usize, take_u32(from)? as usize, take_u32(from)?);
        let refused = match take_byte(from)? {
            0 => None,
            why => Some((take_u32(from)?, PieceRefusal::of_byte(why)?)),
        };
        let start = replies.len();
        replies.extend_from_slice(take_field(from)?);
        Some(RanPiece { request, nth, end: PieceEnd { untouched, refused }, reply: start..replies.len() })
    })?;
    let postponed = (postponed != NO_NUMBER).then_some(postponed as usize);
    Some(BatchReport { core, postponed, shards, pieces, replies })
}

fn write_loan(key: &[u8], BorrowedKey { entry, floor, remarks }: &BorrowedKey, out: &mut Vec<u8>) {
    push_field(out, key);
    out.extend(floor.to_le_bytes());
    out.extend([entry.as_ref().err().map_or(0, |why| *why as u8), remarks.has_passed.into()]);
    push_written(out, |out| remarks.publisher.into_iter().for_each(|name| name.write(out)));
    entry.iter().for_each(|entry| push_written(out, |out| entry.write(out)));
}

fn read_loan(from: &mut &[u8], keyspace: Keyspace) -> Option<(Vec<u8>, BorrowedKey)> {
    let (key, floor, refusal) = (take_field(from)?, take_u64(from)?, take_byte(from)?);
    let (has_passed, publisher) = (take_byte(from)? != 0, TicketName::read_all(take_field(from)?).next());
    let entry = match refusal {
        // A key that clients cannot name is not read from another node.
        0 => RemoteEntry::read_all(take_field(from)?, keyspace, false)
            .and_then(|mut all| all.pop().filter(|entry| entry.key == key))
            .ok_or(PieceRefusal::Unfit),
        why => Err(PieceRefusal::of_byte(why)?),
    };
    Some((key.to_vec(), BorrowedKey { entry, floor, remarks: LoanRemarks { has_passed, publisher } }))
}

fn write_verdict(BatchVerdict { tag, replies, changes }: &BatchVerdict, out: &mut Vec<u8>) {
    out.push(VERDICT);
    push_written(out, |out| out.extend(tag.iter().flat_map(|tag| tag.to_bytes())));
    push_list(out, replies.iter(), |out, (home, id, reply)| {
        out.extend(home.0.to_le_bytes());
        out.extend(id.to_le_bytes());
        push_field(out, reply);
    });
    push_written(out, |out| changes.entries.iter().for_each(|entry| entry.write(out)));
    for writer in changes.entries.iter().flat_map(RemoteEntry::writers) {
        out.push(writer.is_some().into());
        if let Some((core, conn)) = writer {
            out.extend(core.to_le_bytes());
            out.extend(conn.to_le_bytes());
        }
    }
    push_list(out, changes.publishers.iter(), |out, (hash, name)| {
        out.extend(hash.0.to_le_bytes());
        name.write(out);
    });
}

/// The entries of a verdict. The writer of each event follows them, for the clients that track with `NOLOOP`.
fn read_changed(from: &mut &[u8], keyspace: Keyspace) -> Option<Vec<RemoteEntry>> {
    let mut entries = RemoteEntry::read_all(take_field(from)?, keyspace, true)?;
    for writer in entries.iter_mut().flat_map(RemoteEntry::writers_mut) {
        if take_byte(from)? != 0 {
            *writer = Some((take_u16(from)?, take_u64(from)?));
        }
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use gridkv_engine::hash::ShardCount;
    use gridkv_engine::journal::JournalChange;
    use proptest::prelude::*;

    use super::*;
    use crate::recorded::assert_recorded;

    const KEYSPACE: Keyspace = Keyspace { seed: 0, shards: ShardCount::MIN, by_slots: false };
    const TO: ShardId = ShardId(4);

    /// Its second piece is for the shard `TO`.
    fn request() -> SequencedRequest {
        let mut bytes = Vec::new();
        [3, 4, 5].into_iter().for_each(|shard| push_piece(&mut bytes, ShardId(shard), |out| out.extend(b"piece")));
        SequencedRequest { home: ShardId(1), id: 2, way: SequencedWay::InPieces, bytes: bytes.into() }
    }

    fn samples() -> Vec<LetterContent> {
        let (batch, name, mut bytes) =
            (BatchNumber { generation: 1, number: 2 }, TicketName { origin: 3, number: 4 }, vec![]);
        JournalChange::Remove { key: b"key" }.write(&mut bytes);
        let entries = RemoteEntry::read_all(&[&bytes[..], &[0]].concat(), KEYSPACE, false).unwrap();
        let remarks = LoanRemarks { has_passed: true, publisher: Some(name) };
        let loan = |entry| (b"key".to_vec(), BorrowedKey { entry, floor: 5, remarks });
        let loans = vec![loan(Ok(entries[0].clone())), loan(Err(PieceRefusal::Contended))];
        let piece = |end| RanPiece { request: 1, nth: 2, end, reply: 0..5 };
        let pieces = vec![piece(PieceEnd::DONE), piece(PieceEnd::refusing(PieceRefusal::Cramped))];
        let (replies, wishes) = (b"reply".to_vec(), vec![KeyWish { key: b"key".into(), check: b"check".into() }]);
        let changes = LentChanges { entries, publishers: vec![(KeyHash(6), name)] };
        let (tag, answered) = (Some(PartTag { batch, weight: 7 }), vec![(TO, 8, replies.clone())]);
        let order = BatchOrder { wall: 9, requests: [request(), request()].into(), limits: vec![10], tag: None };
        let shards = ReportedShards::Held;
        vec![
            LetterContent::Admitted(vec![request()]),
            LetterContent::Order(order.clone()),
            LetterContent::Report(BatchReport { core: 4, postponed: Some(2), shards, pieces, replies }),
            LetterContent::Borrow(LoanOrder { wall: 9, wishes, homes: vec![TO] }),
            LetterContent::Loan(CoreLoan { core: 4, keys: Some(loans) }),
            LetterContent::Loan(CoreLoan { core: 4, keys: None }),
            LetterContent::Verdict(BatchVerdict { tag, replies: answered, changes }),
            LetterContent::Verdict(BatchVerdict::default()),
            LetterContent::Held(HeldWeights { core: 4, watermark: 1, weights: vec![(2, 3)] }),
            LetterContent::Watermark(batch),
            LetterContent::Order(BatchOrder { tag, ..order }),
            LetterContent::Report(BatchReport { shards: ReportedShards::Sealed, ..BatchReport::default() }),
        ]
    }

    fn bytes_of(letter: &LetterContent) -> Vec<u8> {
        let mut bytes = Vec::new();
        letter.write(TO, |shard| shard == TO, &mut bytes);
        bytes
    }

    #[test]
    fn each_letter_has_its_recorded_bytes_is_read_as_it_was_written_and_is_refused_when_cut() {
        assert_recorded("sequence-letters-10.txt", &samples(), |letter, to| to.extend(bytes_of(letter)));
        for bytes in samples().iter().map(bytes_of) {
            let (to, letter) = LetterContent::read(&bytes, KEYSPACE).unwrap();
            assert_eq!((to, &bytes_of(&letter)), (TO, &bytes));
            assert!((0..bytes.len()).all(|len| LetterContent::read(&bytes[..len], KEYSPACE).is_none()), "{letter:?}");
        }
    }

    #[test]
    fn an_order_has_the_pieces_of_its_core_at_their_places_and_no_others() {
        let Some((_, LetterContent::Order(order))) = LetterContent::read(&bytes_of(&samples()[1]), KEYSPACE) else {
            panic!("it is an order");
        };
        let pieces = Vec::from_iter(order.requests.iter().flat_map(|request| pieces_of(&request.bytes)));
        assert_eq!(pieces, [(ShardId(3), &b""[..]), (TO, b"piece")]);
    }

    proptest! {
        #[test]
        fn no_changed_byte_makes_the_reader_panic(nth in 0..12usize, at in any::<usize>(), byte in any::<u8>()) {
            let mut bytes = bytes_of(&samples()[nth]);
            let at = at % bytes.len();
            bytes[at] = byte;
            prop_assert!(LetterContent::read(&bytes, KEYSPACE).is_none_or(|(to, _)| to.0 < 32));
        }
    }
}
