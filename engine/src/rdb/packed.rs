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

use std::borrow::Cow;

const END: u8 = 0xFF;

#[derive(Clone, Copy, Debug)]
pub(super) enum PackedForm {
    Listpack,
    Ziplist,
    Intset,
    Zipmap,
}

/// Reads the items of such a string. `None` always means that it is damaged.
#[derive(Debug)]
pub(super) struct PackedItems<'a> {
    form: PackedForm,
    rest: &'a [u8],
    /// Of an intset's numbers.
    width: usize,
    taken: usize,
}

/// Bytes of the length behind an item of a listpack.
fn back_length_bytes(len: usize) -> usize {
    1 + [128, 16_383, 2_097_151, 268_435_455].iter().filter(|step| len >= **step).count()
}

fn text(number: i64) -> Option<Cow<'static, [u8]>> {
    Some(Cow::Owned(itoa::Buffer::new().format(number).into()))
}

impl<'a> PackedItems<'a> {
    pub(super) fn new(form: PackedForm, bytes: &'a [u8]) -> Option<PackedItems<'a>> {
        let mut items = PackedItems { form, rest: bytes, width: 0, taken: 0 };
        let head = match form {
            PackedForm::Intset => {
                items.width = items.unsigned(4).filter(|width| [2, 4, 8].contains(width))?;
                return (items.unsigned(4)? * items.width == items.rest.len()).then_some(items);
            }
            PackedForm::Zipmap => 1,
            _ if items.unsigned(4)? != bytes.len() => return None,
            PackedForm::Listpack => 6,
            PackedForm::Ziplist => 10,
        };
        Some(PackedItems { rest: bytes.get(head..)?.strip_suffix(&[END])?, ..items })
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn item(&mut self) -> Option<Cow<'a, [u8]>> {
        self.taken += 1;
        match self.form {
            PackedForm::Listpack => self.of_listpack(),
            PackedForm::Ziplist => self.of_ziplist(),
            PackedForm::Intset => self.signed(self.width),
            PackedForm::Zipmap => {
                let len = self.old_length()?;
                let spare = self.unsigned(1 - self.taken % 2)?;
                self.string(len).filter(|_| self.string(spare).is_some())
            }
        }
    }

    pub(super) fn number(&mut self) -> Option<i64> {
        str::from_utf8(&self.item()?).ok()?.parse().ok()
    }

    fn string(&mut self, len: usize) -> Option<Cow<'a, [u8]>> {
        self.rest.split_off(..len).map(Cow::Borrowed)
    }

    fn unsigned(&mut self, bytes: usize) -> Option<usize> {
        Some(self.string(bytes)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn signed(&mut self, bytes: usize) -> Option<Cow<'a, [u8]>> {
        let spare = 64 - 8 * bytes;
        text((self.unsigned(bytes)? as i64) << spare >> spare)
    }

    fn old_length(&mut self) -> Option<usize> {
        match self.unsigned(1)? {
            255 => None,
            254 => self.unsigned(4),
            len => Some(len),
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
            first => self.signed(*[2, 3, 4, 8].get(first - 0xF1)?),
        };
        self.string(back_length_bytes(before - self.rest.len())).and(item)
    }

    fn of_ziplist(&mut self) -> Option<Cow<'a, [u8]>> {
        self.old_length()?;
        match self.unsigned(1)? {
            len @ ..0x40 => self.string(len),
            first @ 0x40..0x80 => self.unsigned(1).and_then(|low| self.string((first - 0x40) << 8 | low)),
            0x80 => self.unsigned(4).and_then(|len| self.string((len as u32).swap_bytes() as usize)),
            0xFE => self.signed(1),
            0xC0 => self.signed(2),
            0xF0 => self.signed(3),
            0xD0 => self.signed(4),
            0xE0 => self.signed(8),
            first @ 0xF1..0xFE => text(first as i64 - 0xF1),
            _ => None,
        }
    }
}

/// A listpack while it is written.
#[derive(Debug, Default)]
pub(super) struct ListpackDraft {
    items: Vec<u8>,
    count: u16,
}

impl ListpackDraft {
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
        let last = back_length_bytes(len) - 1;
        self.items.extend((0..=last).map(|at| (len >> (7 * (last - at))) as u8 & 0x7F | u8::from(at > 0) << 7));
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        [&(self.items.len() as u32 + 7).to_le_bytes()[..], &self.count.to_le_bytes(), &self.items, &[END]].concat()
    }
}
