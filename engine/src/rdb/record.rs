//! *Records*: single keys in the encoding of an RDB file, which can be stored and sent in any order.
//!
//! ```text
//!   database:length [FC ms:u64] type:u8 key value
//! ```
//!
//! Not here: the pages in which records travel (`crate::capture`).

use std::cell::RefCell;
use std::io::{self, Read};
use std::pin::Pin;
use std::rc::Rc;

use super::write::{OutputPace, RdbOutput};
use super::{RdbDialect, RdbReader, STRING};
use crate::Millis;
use crate::collection::{Collection, CollectionView};
use crate::database::Database;
use crate::work::{WorkMeter, advance, without_pause};

/// Steps of a collection's encoding that make one part at most. Each has about a hundred elements.
const STEPS_OF_PART: usize = 32;
/// The encoding of a long collection hands its bytes over when it has so many.
const HANDED_OVER: usize = 16 << 10;

/// Writes and reads records.
#[derive(Clone, Copy, Debug)]
pub struct KeyRecords;

fn begin(to: &mut Vec<u8>, inner_key: &[u8], code: u8, expires_at: Millis) -> RdbOutput {
    let (mut out, (database, key)) = (RdbOutput(std::mem::take(to)), Database::of(inner_key));
    out.length(database.index() as u64);
    out.key(key, code, expires_at);
    out
}

impl KeyRecords {
    /// The dialect that keeps all that a node knows of a value.
    pub const EXACT: RdbDialect = RdbDialect::Valkey9;

    /// Appends the record of a string.
    pub(crate) fn write_string(to: &mut Vec<u8>, inner_key: &[u8], value: &[u8], expires_at: Millis) {
        let mut out = begin(to, inner_key, STRING, expires_at);
        out.string(value);
        *to = out.0;
    }

    /// Appends the record of a collection.
    pub(crate) fn write_collection(
        to: &mut Vec<u8>,
        (inner_key, expires_at): (&[u8], Millis),
        view: CollectionView<'_>,
        dialect: RdbDialect,
    ) {
        let code = dialect.code_of(view);
        let mut out = begin(to, inner_key, code, expires_at);
        without_pause(out.collection(view, code, dialect.back_length(), &mut WorkMeter::default()));
        *to = out.0;
    }

    /// Reads one record of the dialect [`KeyRecords::EXACT`], as a file with only that key.
    pub fn reader(record: impl Read) -> RdbReader<impl Read> {
        // The record begins with the number behind FE. A file may go without a checksum.
        let file = io::Cursor::new(b"VALKEY080\xfe").chain(record).chain(&[255, 0, 0, 0, 0, 0, 0, 0, 0][..]);
        RdbReader::new(file).expect("it begins as a file does")
    }
}

/// Collects the bytes of a collection while its encoding pauses.
struct HandingPace(WorkMeter, Rc<RefCell<Vec<u8>>>);

impl OutputPace for HandingPace {
    fn step(&mut self, written: &mut Vec<u8>) -> impl Future<Output = ()> + use<> {
        let is_much = written.len() >= HANDED_OVER;
        if is_much {
            self.1.borrow_mut().append(written);
        }
        let tick = self.0.tick();
        async move { if is_much { WorkMeter::pause().await } else { tick.await } }
    }
}

/// A record that is too long to be written at once.
pub(crate) struct LongRecord {
    /// What is encoded; the bytes before `taken` are gone.
    ready: Rc<RefCell<Vec<u8>>>,
    taken: usize,
    /// The value of a string, which follows those bytes.
    string: Vec<u8>,
    /// Encodes the rest of a collection.
    encoding: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl LongRecord {
    pub(crate) fn of_string(inner_key: &[u8], string: Vec<u8>, expires_at: Millis) -> LongRecord {
        let mut out = begin(&mut Vec::new(), inner_key, STRING, expires_at);
        out.length(string.len() as u64);
        LongRecord { ready: Rc::new(RefCell::new(out.0)), taken: 0, string, encoding: None }
    }

    pub(crate) fn of_collection(
        (inner_key, expires_at): (&[u8], Millis),
        frozen: Collection,
        dialect: RdbDialect,
    ) -> LongRecord {
        let code = dialect.code_of(frozen.view());
        let (mut out, ready) = (begin(&mut Vec::new(), inner_key, code, expires_at), Rc::<RefCell<Vec<u8>>>::default());
        let mut pace = HandingPace(WorkMeter::default(), ready.clone());
        let encoding = async move {
            out.collection(frozen.view(), code, dialect.back_length(), &mut pace).await;
            pace.1.borrow_mut().append(&mut out.0);
        };
        LongRecord { ready, taken: 0, string: Vec::new(), encoding: Some(Box::pin(encoding)) }
    }

    /// Appends the next part, which has at most so many bytes and may be empty. Returns whether it is the last.
    pub(crate) fn next_part(&mut self, to: &mut Vec<u8>, most: usize) -> bool {
        // Only a short rest is moved, so that one huge element does not cost quadratic time.
        if self.encoding.is_some() && self.ready.borrow().len() - self.taken < most {
            self.ready.borrow_mut().drain(..std::mem::take(&mut self.taken));
        }
        for _ in 0..STEPS_OF_PART {
            if self.ready.borrow().len() - self.taken >= most {
                break;
            }
            self.encoding.take_if(|encoding| advance(encoding.as_mut(), 1).is_some());
        }
        let ready = &mut *self.ready.borrow_mut();
        let part = &ready[self.taken..ready.len().min(self.taken + most)];
        to.extend_from_slice(part);
        self.taken += part.len();
        if self.taken == ready.len() {
            (*ready, self.taken) = (std::mem::take(&mut self.string), 0);
        }
        ready.is_empty() && self.encoding.is_none()
    }
}
