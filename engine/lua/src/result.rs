//! Writes the value that a script returns as one RESP reply. It reads tables raw, so no Lua code runs.

use bstr::ByteSlice;
use gridkv_engine::command::number::DoubleText;
use mlua::Result;

use crate::binding::{LuaCall, LuaItem, TableCursor};
use crate::errors;
use crate::host::Invocation;
use crate::numbers;
use crate::reply::MOST_REPLY_DEPTH;
use crate::state::ScriptState;

/// Walking over so many pairs costs less than looking for each field that stands for a RESP type.
const FEW_PAIRS: usize = 8;

/// Writes the value at this position. After an error the caller must discard what was appended.
pub(crate) fn write(call: &mut LuaCall, at: usize, invocation: &Invocation, out: &mut Vec<u8>) -> Result<()> {
    let Invocation { resp3, most_reply_bytes, .. } = *invocation;
    LuaToReply { state: call.state(), resp3, most_reply_bytes, start: out.len(), out }.value(call, at, 0)
}

/// Appends a reply of one line. Blanks take the place of line ends in the text.
pub(crate) fn write_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend(text.iter().map(blank_for_line_end));
    out.extend_from_slice(b"\r\n");
}

fn blank_for_line_end(byte: &u8) -> u8 {
    if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }
}

/// False only if the table has no key that is a string.
fn may_have_fields(call: &mut LuaCall, table: usize) -> bool {
    let mut cursor = TableCursor::default();
    (0..FEW_PAIRS).find_map(|_| match call.next_pair(table, &mut cursor) {
        Some(key) => matches!(call.item(key), LuaItem::String(_)).then_some(true),
        None => Some(false),
    }) != Some(false)
}

struct LuaToReply<'a> {
    state: &'a ScriptState,
    /// The client's protocol.
    resp3: bool,
    most_reply_bytes: usize,
    out: &'a mut Vec<u8>,
    /// Where this reply begins in `out`.
    start: usize,
}

impl LuaToReply<'_> {
    /// It may leave values on the stack, as the other methods do.
    fn value(&mut self, call: &mut LuaCall, at: usize, depth: usize) -> Result<()> {
        match call.item(at) {
            LuaItem::String(text) => self.blob(b'$', text),
            LuaItem::Number(number) => self.integer(b':', numbers::truncate(number)),
            LuaItem::Boolean(truth) if self.state.settings.get().resp3 => match self.resp3 {
                true => self.line(b'#', if truth { b"t" } else { b"f" }),
                false => self.integer(b':', u8::from(truth)),
            },
            LuaItem::Boolean(true) => self.integer(b':', 1),
            LuaItem::Table if depth == MOST_REPLY_DEPTH => self.line(b'-', b"ERR reached lua stack limit"),
            LuaItem::Table => self.table(call, at, depth + 1),
            _ if self.resp3 => self.line(b'_', b""),
            _ => self.line(b'$', b"-1"),
        }
    }

    fn table(&mut self, call: &mut LuaCall, table: usize, depth: usize) -> Result<()> {
        if !may_have_fields(call, table) {
            self.array(call, table, depth)
        } else if let LuaItem::String(text) = call.get_field(table, c"err") {
            self.line(b'-', text.trim_end_with(|letter| matches!(letter, '\r' | '\n')))
        } else if let LuaItem::String(text) = call.get_field(table, c"ok") {
            self.line(b'+', text)
        } else if let LuaItem::Number(number) = call.get_field(table, c"double") {
            self.numeral(b',', DoubleText::new(number).as_bytes())
        } else if let LuaItem::String(text) = call.get_field(table, c"big_number") {
            self.numeral(b'(', &Vec::from_iter(text.iter().map(blank_for_line_end)))
        } else if call.get_field(table, c"verbatim_string") == LuaItem::Table
            && let parts = call.len() - 1
            && let LuaItem::String(_) = call.get_field(parts, c"format")
            && let LuaItem::String(_) = call.get_field(parts, c"string")
            && let (LuaItem::String(format), LuaItem::String(text)) = (call.item(parts + 1), call.item(parts + 2))
        {
            self.verbatim(format, text)
        } else if call.get_field(table, c"map") == LuaItem::Table {
            self.keyed(call, true, depth)
        } else if call.get_field(table, c"set") == LuaItem::Table {
            self.keyed(call, false, depth)
        } else {
            self.array(call, table, depth)
        }
    }

    /// An array ends at its first `nil`. That is nearly always at the table's length; if not, the header is corrected.
    fn array(&mut self, call: &mut LuaCall, table: usize, depth: usize) -> Result<()> {
        let (header, length, item) = (self.out.len(), call.table_len(table), call.len());
        self.integer(b'*', length)?;
        let digits = header + 1..self.out.len() - 2;
        let mut count = 0;
        while call.get_index(table, count + 1) {
            self.value(call, item, depth)?;
            call.truncate(item);
            count += 1;
        }
        if count != length {
            self.out.splice(digits, itoa::Buffer::new().format(count).bytes());
        }
        self.make_room(0)
    }

    /// Writes the table on top of the stack. Reading never runs the collector, so even a weak table keeps its count.
    fn keyed(&mut self, call: &mut LuaCall, is_map: bool, depth: usize) -> Result<()> {
        let (table, mut count) = (call.len() - 1, 0_usize);
        call.for_each_pair(table, |_, _| {
            count += 1;
            self.state.budget.spend(1)
        })?;
        match self.resp3 {
            true => self.integer(if is_map { b'%' } else { b'~' }, count)?,
            false => self.integer(b'*', if is_map { 2 * count } else { count })?,
        }
        call.for_each_pair(table, |call, key| {
            self.value(call, key, depth)?;
            if is_map { self.value(call, key + 1, depth) } else { Ok(()) }
        })
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) -> Result<()> {
        if !self.resp3 {
            return self.blob(b'$', text);
        }
        let format = format.iter().chain(b"   ").take(3);
        self.blob(b'=', &Vec::from_iter(format.chain(b":").chain(text).copied()))
    }

    fn numeral(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        if self.resp3 { self.line(kind, text) } else { self.blob(b'$', text) }
    }

    fn blob(&mut self, kind: u8, bytes: &[u8]) -> Result<()> {
        self.integer(kind, bytes.len())?;
        self.make_room(bytes.len() + 2)?;
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn integer(&mut self, kind: u8, integer: impl itoa::Integer) -> Result<()> {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(integer).as_bytes();
        self.make_room(digits.len() + 3)?;
        self.out.push(kind);
        self.out.extend_from_slice(digits);
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn line(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        self.make_room(text.len() + 3)?;
        write_line(self.out, kind, text);
        Ok(())
    }

    #[inline]
    fn make_room(&self, more: usize) -> Result<()> {
        let most = self.most_reply_bytes;
        if self.out.len() - self.start + more > most {
            return Err(errors::refusal(&format!("The script's reply is longer than {most} bytes")));
        }
        self.state.budget.spend_on_bytes(more)
    }
}
