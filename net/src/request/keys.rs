//! Translates keys: clients name keys of the database that they have selected, cores use inner keys.
//!
//! Each command passes here at most once, when it is admitted.

use std::borrow::Cow;

use gridkv_engine::command::Spec;
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::database::Database;
use gridkv_engine::together::TogetherRules;

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// A command's arguments, with inner keys.
pub(super) type InnerArguments<'a> = Vec<Cow<'a, [u8]>>;

/// Parses the number of a database, for a node that has `count` of them.
///
/// # Errors
/// Redis's error text.
pub fn numbered(text: &[u8], count: usize) -> Result<Database, &'static str> {
    let number = parse_i64(text).ok_or(NOT_AN_INTEGER)?;
    Database::among(count, number).ok_or("ERR DB index is out of range")
}

/// The arguments of a command with inner keys of `database`.
///
/// # Errors
/// Why MOVE is refused.
pub(super) fn inner_arguments<'a>(
    spec: &Spec,
    args: &[&'a [u8]],
    (database, count): (Database, usize),
    rules: &TogetherRules,
) -> Result<InnerArguments<'a>, &'static str> {
    let mut inner: InnerArguments<'a> = args.iter().copied().map(Cow::Borrowed).collect();
    let target = match spec.name {
        "move" => Some(numbered(args[2], count)?),
        "copy" => copied_to(&mut inner[3..], count),
        _ => None,
    };
    spec.keys(args).for_each(|at| inner[at] = rules.inner(database, args[at]));
    if let Some(target) = target {
        inner[2] = rules.inner(target, if spec.name == "move" { args[1] } else { args[2] });
    }
    Ok(inner)
}

/// The database in the options of COPY, if there is a valid one. The command checks all options when it runs, but does
/// not know the `count`. So a database beyond it is replaced by one that no node has.
fn copied_to(options: &mut [Cow<'_, [u8]>], count: usize) -> Option<Database> {
    let mut options = options.iter_mut();
    let mut target = None;
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"db")
            && let Some(number) = options.next()
        {
            target = numbered(number, count).ok();
            if target.is_none() && numbered(number, Database::MOST).is_ok() {
                *number = Cow::Borrowed(b"255");
            }
        }
    }
    target
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;

    use super::*;

    #[test]
    fn keys_get_their_database_and_nothing_else_does() {
        for (database, line, expected) in [
            (0, "GET a", "GET a"),
            (0, "GET ~a", "GET ~0~a"),
            (0, "SET a ~a", "SET a ~a"),
            (1, "SET a b NX", "SET ~1a b NX"),
            (1, "MSET a b c d", "MSET ~1a b ~1c d"),
            (2, "OBJECT ENCODING a", "OBJECT ENCODING ~2a"),
            (0, "MOVE a 1", "MOVE a ~1a"),
            (1, "MOVE a 0", "MOVE ~1a a"),
            (1, "COPY a b", "COPY ~1a ~1b"),
            (1, "COPY a b REPLACE DB 0", "COPY ~1a b REPLACE DB 0"),
            (0, "COPY a b db 2 replace", "COPY a ~2b db 2 replace"),
            (0, "COPY a b db 99", "COPY a b db 255"),
        ] {
            // `~` stands for 0xFF, and a digit after it for that byte.
            let bytes = |line: &str| {
                let mut bytes = line.as_bytes().to_vec();
                for at in (0..bytes.len()).filter(|&at| line.as_bytes()[at] == b'~') {
                    bytes[at] = 0xff;
                    if bytes[at + 1].is_ascii_digit() {
                        bytes[at + 1] -= b'0';
                    }
                }
                bytes
            };
            let (sent, expected) = (bytes(line), bytes(expected));
            let args: Vec<&[u8]> = sent.split(|&byte| byte == b' ').collect();
            let spec = command::resolve(&args).unwrap();
            let inner =
                inner_arguments(spec, &args, (Database::new(database).unwrap(), 16), &TogetherRules::NONE).unwrap();
            assert_eq!(inner.join(&b' '), expected, "{line}");
        }
        let spec = command::lookup(b"move").unwrap();
        for (number, refusal) in [(&b"16"[..], "ERR DB index is out of range"), (b"x", NOT_AN_INTEGER)] {
            assert_eq!(
                inner_arguments(spec, &[b"MOVE", b"k", number], (Database::FIRST, 16), &TogetherRules::NONE),
                Err(refusal)
            );
        }
    }
}
