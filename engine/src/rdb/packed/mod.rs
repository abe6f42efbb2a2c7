//! The forms in which Redis packs many items into one string. Numbers are little endian, but for lengths marked `be`.
//!
//! ```text
//!   listpack   bytes:u32 count:u16 (item its_length_backwards)* FF
//!   ziplist    bytes:u32 tail:u32 count:u16 (length_of_the_one_before item)* FF      lengths of strings: be
//!   intset     width:u32 count:u32 number*
//!   zipmap     count:u8 (len field len spare:u8 value spare_bytes)* FF
//! ```
//!
//! An item is a string or an integer that stands for its text. Only listpacks are written.
//!
//! These forms say many things twice. A reader compares all of them, so it never takes one item's bytes for another's.

use std::borrow::Cow;

const END: u8 = 0xFF;
/// The count of a listpack or a ziplist that has, or once had, too many items for it.
const UNCOUNTED: usize = 0xFFFF;
/// In a ziplist or a zipmap, a length of four bytes follows. As the count of a zipmap: it has too many fields.
const BIG: usize = 254;
const ZIPLIST_HEAD: usize = 10;
/// The lengths of items that have two forms of their [`BackLength`]: those of strings that are five bytes shorter.
const DISPUTED: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];

#[derive(Clone, Copy, Debug)]
pub(super) enum PackedForm {
    Listpack,
    Ziplist,
    Intset,
    Zipmap,
}

/// The form of the length behind an item of a listpack. It has seven bits a byte; all but the first byte have bit 7.
///
/// ```text
///   length     16382     16383        16384
///   Padded     7F FE     00 FF FF     01 80 80
///   Shortest   7F FE     7F FF        01 80 80
/// ```
///
/// A server computes the size of this field from the item's length, and then checks its content. So no bytes suit both
/// kinds of server: each loads the other form, and aborts when it reaches the item. A string of such a length has only
/// one encoding, and a stream has no form without listpacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum BackLength {
    /// Redis before 8.8 and Valkey before 9.1: the [`DISPUTED`] lengths begin with a zero.
    Padded,
    /// Later servers (redis/redis#15151, valkey-io/valkey#3601).
    #[default]
    Shortest,
}

impl BackLength {
    fn bytes(self, len: usize) -> impl ExactSizeIterator<Item = u8> {
        let size = len.ilog2() / 7 + 1 + u32::from(self == BackLength::Padded && DISPUTED.contains(&len));
        (0..size).map(move |at| (len >> (7 * (size - 1 - at))) as u8 & 0x7F | u8::from(at > 0) << 7)
    }
}

/// Reads the items of such a string. `None` always means that it is damaged. The head is known to be right only when
/// all items were read.
#[derive(Debug)]
pub(super) struct PackedItems<'a> {
    form: PackedForm,
    rest: &'a [u8],
    /// The number of items, if the head has it.
    count: Option<usize>,
    taken: usize,
    /// Bytes of an intset's numbers; of a ziplist's last item, as its head says.
    width: usize,
    /// Bytes of the ziplist's item that was taken last.
    previous_len: usize,
    /// The intset's number that was taken last.
    previous_number: Option<i64>,
}

fn text(number: i64) -> Option<Cow<'static, [u8]>> {
    Some(Cow::Owned(itoa::Buffer::new().format(number).into()))
}

impl<'a> PackedItems<'a> {
    pub(super) fn new(form: PackedForm, bytes: &'a [u8]) -> Option<PackedItems<'a>> {
        let rest = if let PackedForm::Intset = form { bytes } else { bytes.strip_suffix(&[END])? };
        let mut items =
            PackedItems { form, rest, count: None, taken: 0, width: 0, previous_len: 0, previous_number: None };
        items.count = match form {
            PackedForm::Intset => {
                items.width = items.unsigned(4).filter(|width| [2, 4, 8].contains(width))?;
                Some(items.unsigned(4).filter(|count| count * items.width == items.rest.len())?)
            }
            PackedForm::Zipmap => Some(2 * items.unsigned(1)?).filter(|count| *count != 2 * BIG),
            _ if items.unsigned(4)? != bytes.len() => return None,
            PackedForm::Listpack => Some(items.unsigned(2)?).filter(|count| *count != UNCOUNTED),
            PackedForm::Ziplist => {
                items.width = rest.len().checked_sub(items.unsigned(4).filter(|tail| *tail >= ZIPLIST_HEAD)?)?;
                Some(items.unsigned(2)?).filter(|count| *count != UNCOUNTED)
            }
        };
        items.agrees_with_head().then_some(items)
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    fn agrees_with_head(&self) -> bool {
        let is_tail = !matches!(self.form, PackedForm::Ziplist) || self.previous_len == self.width;
        !self.is_done() || is_tail && self.count.is_none_or(|count| count == self.taken)
    }

    pub(super) fn item(&mut self) -> Option<Cow<'a, [u8]>> {
        self.taken += 1;
        let item = match self.form {
            PackedForm::Listpack => self.of_listpack(),
            PackedForm::Ziplist => self.of_ziplist(),
            PackedForm::Intset => self.of_intset(),
            PackedForm::Zipmap => self.of_zipmap(),
        };
        item.filter(|_| self.agrees_with_head())
    }

    pub(super) fn number(&mut self) -> Option<i64> {
        str::from_utf8(&self.item()?).ok()?.parse().ok()
    }

    /// A number that must not be negative.
    pub(super) fn natural(&mut self) -> Option<u64> {
        self.number()?.try_into().ok()
    }

    fn string(&mut self, len: usize) -> Option<Cow<'a, [u8]>> {
        self.rest.split_off(..len).map(Cow::Borrowed)
    }

    fn unsigned(&mut self, bytes: usize) -> Option<usize> {
        Some(self.string(bytes)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn signed(&mut self, bytes: usize) -> Option<i64> {
        let spare = 64 - 8 * bytes;
        Some((self.unsigned(bytes)? as i64) << spare >> spare)
    }

    fn old_length(&mut self) -> Option<usize> {
        match self.unsigned(1)? {
            len @ ..BIG => Some(len),
            BIG => self.unsigned(4),
            _ => None,
        }
    }

    fn of_listpack(&mut self) -> Option<Cow<'a, [u8]>> {
        let before = self.rest.len();
        let item = match self.unsigned(1)? {
            first @ ..0x80 => text(first as i64),
            first @ 0x80..0xC0 => self.string(first - 0x80),
            first @ 0xC0..0xE0 => text(((first << 8 | self.unsigned(1)?) as i64) << 51 >> 51),
            first @ 0xE0..0xF0 => self.unsigned(1).and_then(|low| self.string((first - 0xE0) << 8 | low)),
            0xF0 => self.unsigned(4).and_then(|len| self.string(len)),
            first => text(self.signed(*[2, 3, 4, 8].get(first - 0xF1)?)?),
        }?;
        let form = if *self.rest.first()? == 0 { BackLength::Padded } else { BackLength::Shortest };
        let expected = form.bytes(before - self.rest.len());
        self.string(expected.len())?.iter().copied().eq(expected).then_some(item)
    }

    fn of_ziplist(&mut self) -> Option<Cow<'a, [u8]>> {
        let before = self.rest.len();
        // A server leaves this length in five bytes when the item before has shrunk.
        self.old_length().filter(|len| *len == self.previous_len)?;
        let item = match self.unsigned(1)? {
            len @ ..0x40 => self.string(len),
            first @ 0x40..0x80 => self.unsigned(1).and_then(|low| self.string((first - 0x40) << 8 | low)),
            0x80 => self.unsigned(4).and_then(|len| self.string((len as u32).swap_bytes() as usize)),
            0xFE => text(self.signed(1)?),
            0xC0 => text(self.signed(2)?),
            0xF0 => text(self.signed(3)?),
            0xD0 => text(self.signed(4)?),
            0xE0 => text(self.signed(8)?),
            first @ 0xF1..0xFE => text(first as i64 - 0xF1),
            _ => None,
        };
        self.previous_len = before - self.rest.len();
        item
    }

    fn of_intset(&mut self) -> Option<Cow<'a, [u8]>> {
        let number = self.signed(self.width)?;
        text(number).filter(|_| self.previous_number.replace(number) < Some(number))
    }

    fn of_zipmap(&mut self) -> Option<Cow<'a, [u8]>> {
        // A server finds the size of this length from its value.
        let is_big = usize::from(*self.rest.first()?) == BIG;
        let len = self.old_length().filter(|len| (*len >= BIG) == is_big)?;
        let spare = self.unsigned(1 - self.taken % 2)?;
        self.string(len).filter(|_| self.string(spare).is_some())
    }
}

/// A listpack while it is written.
#[derive(Debug, Default)]
pub(super) struct ListpackDraft {
    items: Vec<u8>,
    count: u16,
    form: BackLength,
    /// Whether the other form would give other bytes.
    pub(super) is_disputed: bool,
}

impl ListpackDraft {
    pub(super) fn new(form: BackLength) -> ListpackDraft {
        ListpackDraft { form, ..ListpackDraft::default() }
    }

    pub(super) fn number(&mut self, number: i64) {
        match number {
            0..128 => self.push(&[number as u8], &[]),
            -32_768..32_768 => self.push(&[0xF1], &number.to_le_bytes()[..2]),
            _ => self.push(&[0xF4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        let [low, high, third, fourth] = (string.len() as u32).to_le_bytes();
        match string.len() {
            ..64 => self.push(&[0x80 | low], string),
            64..4096 => self.push(&[0xE0 | high, low], string),
            _ => self.push(&[0xF0, low, high, third, fourth], string),
        }
    }

    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(body);
        let len = head.len() + body.len();
        self.items.extend(self.form.bytes(len));
        self.is_disputed |= DISPUTED.contains(&len);
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        [&(self.items.len() as u32 + 7).to_le_bytes()[..], &self.count.to_le_bytes(), &self.items, &[END]].concat()
    }
}

#[cfg(test)]
mod tests;
