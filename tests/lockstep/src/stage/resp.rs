//! Writes commands and reads replies, in RESP2 and RESP3. It shares no code with the node, whose replies it judges.

use std::fmt;

/// A reply, without the differences between the two protocols. The clients store only text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Nil,
    Number(i64),
    Text(String),
    Error(String),
    /// An array, a set, or a map with keys and values in turn.
    List(Vec<Reply>),
    Push(Vec<Reply>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoReply {
    Incomplete,
    Malformed,
}

/// A command is a line of words with one space between them.
pub(super) fn encode(command: &str) -> String {
    let words: Vec<String> = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

/// Reads one reply, and moves `input` behind it.
pub(super) fn decode(input: &mut &[u8]) -> Result<Reply, NoReply> {
    let line = take_line(input, input.iter().position(|byte| *byte == b'\r').ok_or(NoReply::Incomplete)?)?;
    let (kind, rest) = str::from_utf8(line).ok().and_then(|line| line.split_at_checked(1)).ok_or(NoReply::Malformed)?;
    let len = rest.parse::<u32>().map(|len| len as usize).or(Err(NoReply::Malformed));
    let mut items = |count| (0..count).map(|_| decode(input)).collect::<Result<Vec<_>, _>>();
    Ok(match (kind, rest) {
        ("_", "") | ("$" | "*", "-1") => Reply::Nil,
        ("+" | ",", _) => Reply::Text(rest.into()),
        ("-", _) => Reply::Error(rest.into()),
        (":", _) => Reply::Number(rest.parse().or(Err(NoReply::Malformed))?),
        ("*" | "~", _) => Reply::List(items(len?)?),
        ("%", _) => Reply::List(items(2 * len?)?),
        (">", _) => Reply::Push(items(len?)?),
        ("$" | "=", _) => Reply::Text(String::from_utf8_lossy(take_line(input, len?)?).into()),
        _ => return Err(NoReply::Malformed),
    })
}

fn take_line<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], NoReply> {
    let line = input.split_off(..len + 2).ok_or(NoReply::Incomplete)?;
    line.strip_suffix(b"\r\n").ok_or(NoReply::Malformed)
}

impl Reply {
    /// The elements of an aggregate, or else the reply itself.
    pub(crate) fn items(&self) -> &[Reply] {
        match self {
            Reply::List(items) | Reply::Push(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    /// All values in the reply, at any depth.
    pub(crate) fn leaves(&self) -> Vec<&Reply> {
        match self {
            Reply::List(items) | Reply::Push(items) => items.iter().flat_map(Reply::leaves).collect(),
            single => vec![single],
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let Reply::Text(text) = self { Some(text) } else { None }
    }

    /// Also reads a number that is stored as text.
    pub(crate) fn number(&self) -> Option<i64> {
        if let Reply::Number(number) = self { Some(*number) } else { self.text()?.parse().ok() }
    }
}

/// Cuts a long value or script short, for the history.
pub(super) fn shortened(word: &str) -> String {
    let short = if word.len() <= 32 { word.into() } else { format!("{word:.12}…({} bytes)", word.len()) };
    short.replace(char::is_control, " ")
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Nil => write!(f, "nil"),
            Reply::Number(number) => write!(f, "{number}"),
            Reply::Text(text) => write!(f, "{}", shortened(text)),
            Reply::Error(text) => write!(f, "-{text}"),
            _ => write!(f, "[{}]", Vec::from_iter(self.items().iter().map(Reply::to_string)).join(" ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_incomplete_until_its_last_byte() {
        let bytes = b">3\r\n$2\r\nab\r\n%1\r\n:-7\r\n_\r\n-ERR no\r\n";
        assert!((0..bytes.len()).all(|len| decode(&mut &bytes[..len]) == Err(NoReply::Incomplete)));
        assert_eq!(decode(&mut &bytes[..]).unwrap().to_string(), "[ab [-7 nil] -ERR no]");
    }

    #[test]
    fn a_wrong_length_or_type_is_malformed() {
        for text in ["$1\r\nab\r\n", "?\r\n", "*-2\r\n", "\r\n"] {
            assert_eq!(decode(&mut text.as_bytes()), Err(NoReply::Malformed));
        }
    }
}
