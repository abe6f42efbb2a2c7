//! Writes the value that a script returns as one RESP reply. It reads tables raw, so no Lua code runs.

use bstr::ByteSlice;
use gridkv_engine::command::number::DoubleText;
use mlua::{Result, Table, Value};

use crate::errors;
use crate::host::Invocation;
use crate::numbers;
use crate::reply::{MOST_REPLY_DEPTH, ReplyFields};
use crate::state::ScriptState;

/// After an error the caller must discard what was appended.
pub(crate) fn write(
    value: &Value,
    state: &ScriptState,
    fields: &ReplyFields,
    call: &Invocation,
    out: &mut Vec<u8>,
) -> Result<()> {
    LuaToReply { state, fields, call, start: out.len(), out }.value(value, 0)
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

struct LuaToReply<'a> {
    state: &'a ScriptState,
    fields: &'a ReplyFields,
    call: &'a Invocation<'a>,
    out: &'a mut Vec<u8>,
    /// Where this reply begins in `out`.
    start: usize,
}

impl LuaToReply<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match *value {
            Value::String(ref text) => self.blob(b'$', &text.as_bytes()),
            Value::Integer(integer) => self.integer(b':', integer),
            Value::Number(number) => self.integer(b':', numbers::truncate(number)),
            Value::Boolean(truth) if self.state.settings.get().resp3 => match self.call.resp3 {
                true => self.line(b'#', if truth { b"t" } else { b"f" }),
                false => self.integer(b':', u8::from(truth)),
            },
            Value::Boolean(true) => self.integer(b':', 1),
            Value::Table(_) if depth == MOST_REPLY_DEPTH => self.line(b'-', b"ERR reached lua stack limit"),
            Value::Table(ref table) => self.table(table, depth + 1),
            _ if self.call.resp3 => self.line(b'_', b""),
            _ => self.line(b'$', b"-1"),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Value::String(text) = table.raw_get(&self.fields.err)? {
            self.line(b'-', text.as_bytes().trim_end_with(|letter| matches!(letter, '\r' | '\n')))
        } else if let Value::String(text) = table.raw_get(&self.fields.ok)? {
            self.line(b'+', &text.as_bytes())
        } else if let Some(number) = numbers::of(&table.raw_get(&self.fields.double)?) {
            self.numeral(b',', DoubleText::new(number).as_bytes())
        } else if let Value::String(text) = table.raw_get(&self.fields.big_number)? {
            self.numeral(b'(', &Vec::from_iter(text.as_bytes().iter().map(blank_for_line_end)))
        } else if let Value::Table(parts) = table.raw_get(&self.fields.verbatim_string)?
            && let (Value::String(format), Value::String(text)) = (parts.raw_get("format")?, parts.raw_get("string")?)
        {
            self.verbatim(&format.as_bytes(), &text.as_bytes())
        } else if let Value::Table(map) = table.raw_get(&self.fields.map)? {
            self.keyed(&map, true, depth)
        } else if let Value::Table(set) = table.raw_get(&self.fields.set)? {
            self.keyed(&set, false, depth)
        } else {
            self.array(table, depth)
        }
    }

    /// An array ends at its first `nil`. That is nearly always at the table's length; if not, the header is corrected.
    fn array(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (header, length) = (self.out.len(), table.raw_len());
        self.integer(b'*', length)?;
        let digits = header + 1..self.out.len() - 2;
        let mut count = 0;
        for item in table.sequence_values() {
            self.value(&item?, depth)?;
            count += 1;
        }
        if count != length {
            self.out.splice(digits, itoa::Buffer::new().format(count).bytes());
        }
        self.make_room(0)
    }

    fn keyed(&mut self, table: &Table, is_map: bool, depth: usize) -> Result<()> {
        let mut count = 0_usize;
        table.for_each(|_: Value, _: Value| {
            count += 1;
            self.state.budget.spend(1)
        })?;
        match self.call.resp3 {
            true => self.integer(if is_map { b'%' } else { b'~' }, count)?,
            false => self.integer(b'*', if is_map { 2 * count } else { count })?,
        }
        table.for_each(|key: Value, value: Value| {
            count -= 1;
            self.value(&key, depth)?;
            if is_map { self.value(&value, depth) } else { Ok(()) }
        })?;
        // The collector may clear a weak table between the two passes.
        if count == 0 { Ok(()) } else { Err(errors::refusal("The script's result changed while it was written")) }
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) -> Result<()> {
        if !self.call.resp3 {
            return self.blob(b'$', text);
        }
        let format = format.iter().chain(b"   ").take(3);
        self.blob(b'=', &Vec::from_iter(format.chain(b":").chain(text).copied()))
    }

    fn numeral(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        if self.call.resp3 { self.line(kind, text) } else { self.blob(b'$', text) }
    }

    fn blob(&mut self, kind: u8, bytes: &[u8]) -> Result<()> {
        self.integer(kind, bytes.len())?;
        self.make_room(bytes.len() + 2)?;
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn integer(&mut self, kind: u8, integer: impl itoa::Integer) -> Result<()> {
        self.line(kind, itoa::Buffer::new().format(integer).as_bytes())
    }

    fn line(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        self.make_room(text.len() + 3)?;
        write_line(self.out, kind, text);
        Ok(())
    }

    fn make_room(&self, more: usize) -> Result<()> {
        let most = self.call.most_reply_bytes;
        if self.out.len() - self.start + more > most {
            return Err(errors::refusal(&format!("The script's reply is longer than {most} bytes")));
        }
        self.state.budget.spend_on_bytes(more)
    }
}
