//! Checks a client's JSON, and turns it into [canonical text](super::canonical), in one pass and without a tree.
//!
//! Only the bytes around a difference are copied, so short text that is canonical already is not copied at all. Of
//! members with one name the last value counts, in the place of the first. Errors have the words of Redis.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use super::canonical::{JsonNumber, plain_len, string_len, take_escape, write_character};
use super::meter::{JsonMeter, JsonResult, LONGEST_NAME, MOST_DEPTH, STEP_WORK};
use crate::buffer::{filled, make_room};
use crate::command::failure::CommandFailure;
use crate::work::STEP_BYTES;

/// Most bytes of a number.
const LONGEST_NUMBER: usize = 2048;
/// The names of an object with more members are compared in a table.
const FEW_MEMBERS: usize = 48;
/// Stands for an array among the open containers.
const AN_ARRAY: usize = usize::MAX;

/// The canonical text of one value.
#[derive(Debug)]
pub(super) struct MinifiedJson<'a> {
    pub(super) text: Cow<'a, [u8]>,
    /// How deep its containers are nested; 0 for a scalar.
    pub(super) depth: usize,
}

/// What may come next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextToken {
    Value,
    FirstItem,
    FirstName,
    Name,
    Colon,
    /// A comma, or the end of a container or of the text.
    Separator,
    RestOfString,
    RestOfName,
}

/// The hash of a member's name, and where that begins in the output.
type MemberPlace = (u32, u32);

struct JsonMinifier<'a> {
    input: &'a [u8],
    at: usize,
    /// The output is this vector, and then the input from `copied` to `at`.
    out: Vec<u8>,
    copied: usize,
    next: NextToken,
    /// For each open container: where its members begin in `members`, or [`AN_ARRAY`].
    open: Vec<usize>,
    members: Vec<MemberPlace>,
    depth: usize,
    /// The number of the present line, and where it begins.
    line: (usize, usize),
}

pub(super) async fn minify<'a>(input: &'a [u8], meter: &mut JsonMeter) -> JsonResult<MinifiedJson<'a>> {
    let (out, open, members) = Default::default();
    let mut minifier =
        JsonMinifier { input, at: 0, out, copied: 0, next: NextToken::Value, open, members, depth: 0, line: (1, 0) };
    if input.len() > STEP_WORK {
        meter.hold(input.len())?;
    }
    // Numbers grow by five times at most, and places in the output have 32 bits.
    if input.len() > u32::MAX as usize / 6 {
        return Err(crate::store::StoreError::ValueTooLong.into());
    }
    let mut checked = 0;
    while minifier.at < input.len() {
        let (from, until) = (minifier.at, input.len().min(minifier.at + STEP_WORK / 2));
        if checked < until {
            let part = &input[checked..input.len().min(until + 3)];
            match std::str::from_utf8(part).map_err(|error| checked + error.valid_up_to()) {
                Ok(_) => checked += part.len(),
                Err(valid) if valid >= until => checked = valid,
                Err(_) => return Err(CommandFailure::Text("ERR the JSON text is not valid UTF-8")),
            }
        }
        if let Some(first) = minifier.advance(until).map_err(|reason| minifier.refusal(reason))? {
            minifier.copy_input();
            Box::pin(merge_namesakes(&mut minifier.out, &mut minifier.members[first..], meter)).await?;
            minifier.members.truncate(first);
        }
        if input.len() > STEP_WORK {
            minifier.copy_input();
            make_room(&mut minifier.out, 2 * STEP_WORK).await;
            make_room(&mut minifier.members, 0).await;
        }
        meter.tick(2 * (minifier.at - from)).await?;
    }
    minifier.finish()
}

impl<'a> JsonMinifier<'a> {
    #[cold]
    fn refusal(&self, reason: &str) -> CommandFailure {
        let (line, start) = self.line;
        CommandFailure::Message(format!("ERR {reason} at line {line} column {}", self.at - start))
    }

    fn finish(mut self) -> JsonResult<MinifiedJson<'a>> {
        let unfinished = match (self.next, self.open.last()) {
            (NextToken::Separator, None) if self.copied == 0 => {
                return Ok(MinifiedJson { text: Cow::Borrowed(self.input), depth: self.depth });
            }
            (NextToken::Separator, None) => {
                self.copy_input();
                return Ok(MinifiedJson { text: Cow::Owned(self.out), depth: self.depth });
            }
            (NextToken::RestOfString | NextToken::RestOfName, _) => "EOF while parsing a string",
            (NextToken::Value | NextToken::Name, _) => "EOF while parsing a value",
            (_, Some(&AN_ARRAY)) => "EOF while parsing a list",
            _ => "EOF while parsing an object",
        };
        Err(self.refusal(unfinished))
    }

    /// The length of the output.
    #[inline]
    fn written(&self) -> usize {
        self.out.len() + self.at - self.copied
    }

    #[inline]
    fn copy_input(&mut self) {
        self.leave_out(self.at);
    }

    /// Copies the input up to `from`, and leaves out what was read behind that.
    #[inline]
    fn leave_out(&mut self, from: usize) {
        if self.out.capacity() == 0 {
            // A long output gets the room behind it that `minify` asks for after each step.
            self.out.reserve(self.input.len() + if self.input.len() > STEP_WORK { 4 * STEP_BYTES } else { 0 });
        }
        self.out.extend_from_slice(&self.input[self.copied..from]);
        self.copied = self.at;
    }

    /// Reads the tokens that begin before `until`. It stops behind an object that may have a name twice, and returns
    /// where its members begin.
    fn advance(&mut self, until: usize) -> Result<Option<usize>, &'static str> {
        use NextToken::{Colon, FirstItem, FirstName, Name, RestOfName, RestOfString, Separator, Value};
        if matches!(self.next, RestOfString | RestOfName) {
            self.read_string(until)?;
        }
        while self.at < until {
            let byte = self.input[self.at];
            self.at += 1;
            match (byte, self.next) {
                (b' ' | b'\t' | b'\r', _) => self.leave_out(self.at - 1),
                (b'\n', _) => {
                    self.leave_out(self.at - 1);
                    self.line = (self.line.0 + 1, self.at);
                }
                (b'"', Value | FirstItem) => {
                    self.next = RestOfString;
                    self.read_string(until)?;
                }
                (b'"', Name | FirstName) => {
                    if self.members.capacity() == 0 {
                        self.members.reserve(FEW_MEMBERS);
                    }
                    self.members.push((0, self.written() as u32 - 1));
                    self.next = RestOfName;
                    self.read_string(until)?;
                }
                (b':', Colon) => self.next = Value,
                (b',', Separator) if !self.open.is_empty() => {
                    self.next = if self.is_in_array() { Value } else { Name };
                }
                (b'[', Value | FirstItem) => self.begin_container(AN_ARRAY, FirstItem)?,
                (b'{', Value | FirstItem) => self.begin_container(self.members.len(), FirstName)?,
                (b']', Separator | FirstItem) if self.is_in_array() => {
                    self.open.pop();
                    self.next = Separator;
                }
                (b'}', Separator | FirstName) if !self.is_in_array() && !self.open.is_empty() => {
                    let first = self.open.pop().expect("it is not empty");
                    self.next = Separator;
                    if may_have_namesakes(&self.members[first..]) {
                        return Ok(Some(first));
                    }
                    self.members.truncate(first);
                }
                (b'-' | b'0'..=b'9', Value | FirstItem) => self.read_number()?,
                (b't', Value | FirstItem) => self.read_word(b"rue")?,
                (b'f', Value | FirstItem) => self.read_word(b"alse")?,
                (b'n', Value | FirstItem) => self.read_word(b"ull")?,
                _ => return Err(self.unexpected(byte)),
            }
        }
        Ok(None)
    }

    #[inline]
    fn is_in_array(&self) -> bool {
        self.open.last() == Some(&AN_ARRAY)
    }

    #[cold]
    fn unexpected(&self, byte: u8) -> &'static str {
        match self.next {
            NextToken::Value if byte == b']' && self.is_in_array() => "trailing comma",
            NextToken::Name if byte == b'}' => "trailing comma",
            NextToken::Name | NextToken::FirstName => "key must be a string",
            NextToken::Colon => "expected `:`",
            NextToken::Separator if self.open.is_empty() => "trailing characters",
            NextToken::Separator if self.is_in_array() => "expected `,` or `]`",
            NextToken::Separator => "expected `,` or `}`",
            _ => "expected value",
        }
    }

    #[inline]
    fn begin_container(&mut self, first_member: usize, next: NextToken) -> Result<(), &'static str> {
        if self.open.len() == MOST_DEPTH {
            return Err("recursion limit exceeded");
        }
        self.open.push(first_member);
        (self.depth, self.next) = (self.depth.max(self.open.len()), next);
        Ok(())
    }

    fn read_word(&mut self, rest: &[u8]) -> Result<(), &'static str> {
        for expected in rest {
            let byte = self.input.get(self.at).ok_or("EOF while parsing a value")?;
            self.at += 1;
            if byte != expected {
                return Err("expected ident");
            }
        }
        self.next = NextToken::Separator;
        Ok(())
    }

    /// Goes on in a string, to its end or to `until`.
    #[inline(always)]
    fn read_string(&mut self, until: usize) -> Result<(), &'static str> {
        while self.at < until {
            self.at += plain_len(&self.input[self.at..until]);
            if self.at == until {
                break;
            }
            self.at += 1;
            match self.input[self.at - 1] {
                b'"' if self.next == NextToken::RestOfName => return self.end_name(),
                b'"' => {
                    self.next = NextToken::Separator;
                    break;
                }
                b'\\' => self.read_escape()?,
                _ => return Err("control character (\\u0000-\\u001F) found while parsing a string"),
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn read_escape(&mut self) -> Result<(), &'static str> {
        let (start, mut rest) = (self.at - 1, &self.input[self.at..]);
        let character = take_escape(&mut rest);
        self.at = self.input.len() - rest.len();
        let character = character?;
        if matches!(self.input[start + 1], b'u' | b'/') {
            self.leave_out(start);
            write_character(character, &mut self.out);
        }
        Ok(())
    }

    #[inline(always)]
    fn end_name(&mut self) -> Result<(), &'static str> {
        let last = self.members.len() - 1;
        let start = self.members[last].1 as usize;
        let len = self.written() - start;
        if len > LONGEST_NAME {
            return Err("the name of a member exceeds 64 KiB");
        }
        self.members[last].0 = if start >= self.out.len() {
            xxh3_64(&self.input[self.at - len..self.at]) as u32
        } else {
            self.copy_input();
            xxh3_64(&self.out[start..]) as u32
        };
        self.next = NextToken::Colon;
        Ok(())
    }

    /// Reads a number whose first byte is read.
    #[inline]
    fn read_number(&mut self) -> Result<(), &'static str> {
        let start = self.at - 1;
        let text = &self.input[start..self.input.len().min(start + LONGEST_NUMBER + 1)];
        let digits = |from: usize| &text[from..from + text[from..].iter().take_while(|it| it.is_ascii_digit()).count()];
        let sign = usize::from(text[0] == b'-');
        let whole = digits(sign);
        let (mut len, mut is_valid) = (sign + whole.len(), matches!(whole, [_] | [b'1'..=b'9', ..]));
        let mut is_canonical = whole.len() <= 18 && (sign == 0 || whole != b"0");
        if is_valid && text.get(len) == Some(&b'.') {
            let fraction = digits(len + 1);
            (len, is_valid) = (len + 1 + fraction.len(), !fraction.is_empty());
            // A float keeps fifteen digits, and only tiny or huge ones get an exponent.
            is_canonical = whole.len() + fraction.len() <= 15
                && (fraction.len() == 1 || !fraction.ends_with(b"0"))
                && !fraction.starts_with(b"0000");
        }
        if is_valid && matches!(text.get(len), Some(b'e' | b'E')) {
            len += 1 + usize::from(matches!(text.get(len + 1), Some(b'+' | b'-')));
            let exponent = digits(len);
            (len, is_valid, is_canonical) = (len + exponent.len(), !exponent.is_empty(), false);
        }
        (self.at, self.next) = (start + len, NextToken::Separator);
        if len > LONGEST_NUMBER {
            return Err("a number exceeds 2048 characters");
        } else if !is_valid {
            self.at = self.input.len().min(self.at + 1);
            return Err("invalid number");
        } else if !is_canonical {
            let number = JsonNumber::parse(&text[..len]).ok_or("number out of range")?;
            self.leave_out(start);
            number.write(&mut self.out);
        }
        Ok(())
    }
}

#[inline]
fn may_have_namesakes(members: &[MemberPlace]) -> bool {
    let mut seen = [0u64; 4];
    members.len() > FEW_MEMBERS
        || members.iter().enumerate().any(|(nth, (hash, _))| {
            let (word, bit) = (&mut seen[*hash as usize >> 6 & 3], 1 << (hash & 63));
            std::mem::replace(word, *word | bit) & bit != 0 && members[..nth].iter().any(|other| other.0 == *hash)
        })
}

/// Leaves one member of each name in the object with which the output ends. It spoils the hashes of the members.
async fn merge_namesakes(out: &mut Vec<u8>, members: &mut [MemberPlace], meter: &mut JsonMeter) -> JsonResult<()> {
    const DROPPED: u32 = u32::MAX;
    let name = |start: u32| &out[start as usize..][..string_len(&out[start as usize..]).expect("it was checked")];
    if members.len() > STEP_WORK {
        meter.hold(members.len() * 4 * size_of::<MemberPlace>())?;
    }
    // A slot has a hash, and one more than the number of its first member.
    let (mut slots, mut has_namesakes) = (filled(0u64, 2 * members.len()).await, false);
    for nth in 0..members.len() {
        // From here on the first number of a member says whose value it takes.
        let (hash, start) = std::mem::replace(&mut members[nth], (nth as u32, 0));
        members[nth].1 = start;
        let mut at = hash as usize % slots.len();
        loop {
            let (taken_by, first) = ((slots[at] >> 32) as u32, slots[at] as u32 as usize);
            meter.tick(if taken_by == hash { name(start).len() } else { 0 }).await?;
            if first == 0 {
                slots[at] = u64::from(hash) << 32 | (nth as u64 + 1);
                break;
            } else if taken_by == hash && name(members[first - 1].1) == name(start) {
                (members[first - 1].0, members[nth].0, has_namesakes) = (nth as u32, DROPPED, true);
                break;
            }
            at = (at + 1) % slots.len();
        }
    }
    if has_namesakes {
        let mut kept = Vec::new();
        for &(nth, _) in members.iter() {
            meter.tick(0).await?;
            if nth != DROPPED {
                let end = members.get(nth as usize + 1).map_or(out.len(), |next| next.1 as usize);
                meter.append(&mut kept, &out[members[nth as usize].1 as usize..end - 1]).await?;
                kept.push(b',');
            }
        }
        out.truncate(members[0].1 as usize);
        meter.append(out, &kept[..kept.len() - 1]).await?;
        out.push(b'}');
    }
    Ok(())
}
