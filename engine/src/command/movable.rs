//! Where the keys are in a command whose arguments decide that: Redis's *movable keys*.
//!
//! ```text
//!   Counted         ZUNION 2 a b …                 its row says (2 0 1): the count is before the first key
//!   StoreCounted    ZUNIONSTORE target 2 a b …     (1 1 1)
//!   Streams         XREAD … STREAMS a b id id      (1 0 1)
//!   Script          EVAL text 2 a b …              (0 0 0): they may be none, and stay as the client named them
//!   Sort, Radius    SORT a … STORE target          (1 1 1)
//! ```
//!
//! Routing, rights and databases rely on these places, so a command must use no other argument as a key. A line whose
//! keys cannot be found has none, and is refused before it is routed.

use std::ops::Range;

use super::Spec;
use super::failure::CommandFailure;
use super::number::parse_i64;
use crate::types::string;

/// How the keys of a command are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLayout {
    Fixed,
    Counted,
    StoreCounted,
    /// With the first place at which the word `STREAMS` may stand.
    Streams(u8),
    Sort,
    Script,
    /// With the place of the first option.
    Radius(u8),
}

/// Indices of keys among the arguments: one anywhere, and the others at equal distances.
#[derive(Clone, Debug)]
pub(crate) struct KeyPlaces {
    next: usize,
    second: usize,
    step: usize,
    end: usize,
}

impl KeyPlaces {
    #[inline]
    pub(crate) fn every(step: usize, places: Range<usize>) -> KeyPlaces {
        KeyPlaces { next: places.start, second: places.start + step, step, end: places.end }
    }

    fn first_and(others: Range<usize>) -> KeyPlaces {
        KeyPlaces { next: 1, second: others.start, step: 1, end: others.end }
    }
}

impl Iterator for KeyPlaces {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let at = self.next;
        (self.next, self.second) = (self.second, self.second + self.step);
        (at < self.end).then_some(at)
    }

    #[inline]
    fn nth(&mut self, skipped: usize) -> Option<usize> {
        if skipped > 0 {
            self.next = self.second + (skipped - 1).min(self.end) * self.step;
            self.second = self.next + self.step;
        }
        self.next()
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        let others = if self.second < self.end { (self.end - self.second).div_ceil(self.step) } else { 0 };
        let len = usize::from(self.next < self.end) + others;
        (len, Some(len))
    }
}

/// The keys of a command whose layout is not fixed, or why it has none.
#[inline(never)]
pub(crate) fn find<A: AsRef<[u8]>>(spec: &Spec, args: &[A]) -> Result<KeyPlaces, CommandFailure> {
    let target = match spec.layout {
        _ if args.len() < 2 => return Err(CommandFailure::SYNTAX),
        KeyLayout::Counted => {
            let step = spec.step as usize;
            return counted(spec.name, args, spec.first_key as usize, step).map(|keys| KeyPlaces::every(step, keys));
        }
        KeyLayout::StoreCounted => return counted(spec.name, args, 3, 1).map(KeyPlaces::first_and),
        KeyLayout::Script => return Ok(KeyPlaces::every(1, super::script_keys(args).map_err(CommandFailure::Text)?)),
        KeyLayout::Streams(_) => return streams(spec.name, args).map(|keys| KeyPlaces::every(1, keys)),
        KeyLayout::Sort if spec.event.is_some() => sort_options(args).filter(|(word, _)| *word == "store").last(),
        KeyLayout::Radius(from) => options(args, from.into(), &[("store", 1), ("storedist", 1)]).last(),
        KeyLayout::Sort | KeyLayout::Fixed => None,
    };
    Ok(KeyPlaces::first_and(target.map_or(2..2, |(_, at)| at..at + 1)))
}

/// The arguments from `first` on that the number before them counts, in groups of `step`.
pub(crate) fn counted<A: AsRef<[u8]>>(
    name: &str,
    args: &[A],
    first: usize,
    step: usize,
) -> Result<Range<usize>, CommandFailure> {
    const MOST: i64 = i32::MAX as i64;
    let there = (args.len().saturating_sub(first) / step) as i64;
    Err(match (name, args.get(first - 1).and_then(|count| parse_i64(count.as_ref()))) {
        (_, Some(count @ 1..)) if count <= there => return Ok(first..first + count as usize * step),
        ("msetex", Some(1..=MOST)) => CommandFailure::Text(string::WRONG_PAIRS),
        ("msetex", _) => CommandFailure::Text(string::INVALID_COUNT),
        ("sintercard", Some(1..)) => CommandFailure::Text("ERR Number of keys can't be greater than number of args"),
        (_, Some(1..)) => CommandFailure::SYNTAX,
        ("sintercard" | "lmpop" | "zmpop" | "blmpop" | "bzmpop", _) => {
            CommandFailure::Text("ERR numkeys should be greater than 0")
        }
        (_, Some(_)) => CommandFailure::Message(format!("ERR at least 1 input key is needed for '{name}' command")),
        (_, None) => CommandFailure::NOT_AN_INTEGER,
    })
}

fn streams<A: AsRef<[u8]>>(name: &str, args: &[A]) -> Result<Range<usize>, CommandFailure> {
    let mut options = options(args, 1, &[("count", 1), ("block", 1), ("claim", 1), ("group", 2), ("streams", 1)]);
    let (_, first) = options.find(|(word, _)| *word == "streams").ok_or(CommandFailure::SYNTAX)?;
    if (args.len() - first).is_multiple_of(2) {
        return Ok(first..first.midpoint(args.len()));
    }
    let newest = if name == "xread" { '$' } else { '>' };
    Err(CommandFailure::Message(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{newest}' must be specified."
    )))
}

pub(crate) fn sort_options<A: AsRef<[u8]>>(args: &[A]) -> impl Iterator<Item = (&'static str, usize)> {
    options(args, 2, &[("limit", 2), ("by", 1), ("get", 1), ("store", 1)])
}

/// The places of the patterns with which SORT may read other keys: as in Valkey, each of GET counts.
pub(crate) fn sort_patterns<A: AsRef<[u8]>>(args: &[A]) -> impl Iterator<Item = usize> {
    let reads = |&(word, at): &(&str, usize)| word == "get" || word == "by" && args[at].as_ref().contains(&b'*');
    sort_options(args).filter(reads).map(|(_, at)| at)
}

/// Finds the `known` options, which have so many values each. Yields each with the place of its first value.
fn options<A: AsRef<[u8]>>(
    args: &[A],
    mut at: usize,
    known: &'static [(&'static str, usize)],
) -> impl Iterator<Item = (&'static str, usize)> {
    std::iter::from_fn(move || {
        loop {
            let given = args.get(at)?.as_ref();
            at += 1;
            if let Some(&(word, values)) = known.iter().find(|(word, _)| given.eq_ignore_ascii_case(word.as_bytes())) {
                at += values;
                return (at <= args.len()).then_some((word, at - values));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::{CommandRefusal, lookup};

    #[test]
    fn keys_are_found_whatever_they_and_the_values_of_options_are_called() {
        for (line, expected) in [
            ("zunion 2 a b weights 1 2", "a b"),
            ("zunionstore t 2 a b weights 1 2", "t a b"),
            ("zunionstore t 3 a b", "ERR syntax error"),
            ("zunionstore t 0 a", "ERR at least 1 input key is needed for 'zunionstore' command"),
            ("lmpop x a left", "ERR numkeys should be greater than 0"),
            ("xreadgroup group streams streams noack streams streams b > >", "streams b"),
            ("xread count 1 streams", "ERR syntax error"),
            ("sort a by store get store", "a"),
            ("sort a store t store by desc", "a by"),
            ("sort a store store desc", "a store"),
            ("sort_ro a store t", "a"),
            ("georadiusbymember a store 1 km store t storedist u asc", "a u"),
            ("georadius a 0 0 1 km store", "a"),
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            let spec = lookup(words[0].as_bytes()).unwrap();
            let args: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let keys: Vec<&str> = spec.keys(&args).map(|at| words[at]).collect();
            let said = CommandRefusal::keyless(spec, &args).map_or(keys.join(" "), |refusal| refusal.to_string());
            assert_eq!((&*said, spec.keys(&args).size_hint().0), (expected, keys.len()), "{line}");
            assert!((0..5).all(|nth| spec.keys(&args).nth(nth).map(|at| &words[at]) == keys.get(nth)), "{line}");
        }
    }
}
