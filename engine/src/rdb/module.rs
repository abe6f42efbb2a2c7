//! Values that Redis has through a module. Their type code is 7, and their parts say what they are.
//!
//! ```text
//!   value   id:length part… 0        the id has nine letters of six bits, which `TYPE` answers, and an encoding of ten
//!   part    1 length | 2 length | 3 f32 | 4 f64 | 5 string        signed, unsigned; little endian
//! ```
//!
//! All parts are read before a type sees them. So a value that the type cannot use is left out, and the file goes on.
//!
//! Not here: which parts a type has. Its [`ModuleForm`] says that.

use std::collections::VecDeque;
use std::io::Read;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::RdbError;
use super::value::CollectionDecoder;
use super::write::{OutputPace, RdbOutput};
use crate::collection::{CollectionDraft, CollectionKind, CollectionView};
use crate::work::{WorkMeter, advance};

const ENCODING_BITS: u32 = 10;
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// No value of a known type has more parts.
const MOST_PARTS: usize = 1 << 16;

/// Work of a type, which pauses at a [`WorkMeter`].
pub(crate) type ModuleWork<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A value is left out with the name of such values, in the plural.
pub(crate) type ModuleOutcome = Result<(), &'static str>;

/// How a type is written and read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ModuleForm {
    /// The number of the encoding that it writes.
    pub(crate) encoding: u16,
    /// About how many bytes it writes. `None` if the elements make no sense: they are then written as they are.
    pub(crate) bytes: fn(CollectionView<'_>) -> Option<usize>,
    /// The bytes that `max_value` bounds.
    pub(crate) value_len: fn(CollectionView<'_>) -> usize,
    /// Returns false if it finds the elements malformed. It has then written parts that no reader takes for a value.
    pub(crate) write: for<'a> fn(CollectionView<'a>, &'a ModuleOutput) -> ModuleWork<'a, bool>,
    /// Fills an empty draft. It takes the parts that it knows; if any is left, the value is refused.
    pub(crate) read: for<'a> fn(&'a mut ModuleParts, &'a mut CollectionDraft) -> ModuleWork<'a, ModuleOutcome>,
}

/// The id of a kind, without an encoding.
fn id_of(kind: CollectionKind) -> u64 {
    let letter = |byte: u8| LETTERS.iter().position(|known| *known == byte).expect("Redis allows no other") as u64;
    kind.name().bytes().fold(0, |id, byte| id << 6 | letter(byte))
}

pub(super) fn kind_of_module(id: u64) -> Option<CollectionKind> {
    let is_it = |kind: &CollectionKind| kind.description().rdb.is_some() && id_of(*kind) == id >> ENCODING_BITS;
    CollectionKind::EVERY.iter().copied().find(is_it)
}

/// Takes the parts of a value. Its bytes leave whenever the work pauses.
#[derive(Debug)]
pub(crate) struct ModuleOutput(Mutex<RdbOutput>);

impl ModuleOutput {
    /// Nobody waits for the lock: it only lets the work be `Send`.
    fn bytes(&self) -> MutexGuard<'_, RdbOutput> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_part(&self, code: u8) -> MutexGuard<'_, RdbOutput> {
        let mut out = self.bytes();
        out.0.push(code);
        out
    }

    pub(crate) fn unsigned(&self, number: u64) {
        self.begin_part(2).length(number);
    }

    pub(crate) fn double(&self, number: f64) {
        self.begin_part(4).word(number.to_bits());
    }

    /// Calls of [`ModuleOutput::extend_string`] must follow, with exactly so many bytes.
    pub(crate) fn begin_string(&self, len: usize) {
        self.begin_part(5).length(len as u64);
    }

    pub(crate) fn extend_string(&self, bytes: &[u8]) {
        self.bytes().0.extend_from_slice(bytes);
    }
}

impl RdbOutput {
    /// Returns what [`ModuleForm::write`] returns.
    pub(super) async fn module(&mut self, view: CollectionView<'_>, pace: &mut impl OutputPace) -> bool {
        let form = view.kind().description().rdb.expect("the code was chosen by it");
        self.length(id_of(view.kind()) << ENCODING_BITS | u64::from(form.encoding));
        let out = ModuleOutput(Mutex::new(RdbOutput(Vec::new())));
        let mut work = (form.write)(view, &out);
        loop {
            let outcome = advance(work.as_mut(), 1);
            self.0.append(&mut out.bytes().0);
            if let Some(is_sound) = outcome {
                self.length(0);
                return is_sound;
            }
            pace.step(&mut self.0).await;
            WorkMeter::pause().await;
        }
    }
}

#[derive(Debug)]
enum ModulePart {
    Unsigned(u64),
    Double(f64),
    String(Vec<u8>),
    /// No type has signed numbers or short floats.
    Other,
}

/// The parts of a value. Each method takes the next one, and gives `None` if that is of another sort.
#[derive(Debug)]
pub(crate) struct ModuleParts {
    /// The number of the value's encoding.
    pub(crate) encoding: u16,
    /// The most memory that its collection may take. That is checked afterwards, too.
    pub(crate) most_bytes: usize,
    parts: VecDeque<ModulePart>,
}

impl ModuleParts {
    pub(crate) fn unsigned(&mut self) -> Option<u64> {
        if let ModulePart::Unsigned(number) = self.parts.pop_front()? { Some(number) } else { None }
    }

    pub(crate) fn double(&mut self) -> Option<f64> {
        if let ModulePart::Double(number) = self.parts.pop_front()? { Some(number) } else { None }
    }

    pub(crate) fn string(&mut self) -> Option<Vec<u8>> {
        if let ModulePart::String(string) = self.parts.pop_front()? { Some(string) } else { None }
    }
}

impl<R: Read> CollectionDecoder<'_, R> {
    /// Reads what follows an id of the draft's kind.
    pub(super) async fn module(&mut self, id: u64) -> Result<ModuleOutcome, RdbError> {
        const UNKNOWN: &str = "values of modules in an unknown form";
        let encoding = (id % (1 << ENCODING_BITS)) as u16;
        let mut parts = ModuleParts { encoding, most_bytes: self.most_bytes, parts: VecDeque::new() };
        let mut held = 0;
        loop {
            let part = match self.input.length()? {
                0 => break,
                1 => self.input.length().map(|_| ModulePart::Other)?,
                2 => ModulePart::Unsigned(self.input.length()?),
                3 => self.input.skip(4).map(|()| ModulePart::Other)?,
                4 => ModulePart::Double(f64::from_le_bytes(self.input.array()?)),
                5 => {
                    let string = self.input.string_in_slices(self.most_bytes.saturating_sub(held)).await?;
                    held += string.len();
                    ModulePart::String(string)
                }
                _ => return Err(self.input.damaged("the value of a module makes no sense")),
            };
            if parts.parts.len() < MOST_PARTS {
                parts.parts.push_back(part);
            }
            self.meter.tick().await;
        }
        let form = self.sound(self.draft.view().kind().description().rdb)?;
        let outcome = (form.read)(&mut parts, self.draft).await;
        self.step(0).await?;
        Ok(outcome.and(if parts.parts.is_empty() { Ok(()) } else { Err(UNKNOWN) }))
    }
}
