//! Guesses the keys that a script will use next. Pure.
//!
//! A script often reads a list of ids, and then a key for each. A run that lacks such a key finds it absent, and most
//! scripts then fail, so each run would find one further name. But that name is made of an element of a reply, and the
//! next names are probably made of the next elements in the same way.
//!
//! A wrong guess costs a needless lock, and changes no result. Not here: how many keys are guessed (`values`).

use gridkv_engine::resp::RespToken;

/// Longer names and elements are not looked at.
const LONGEST_NAME: usize = 256;

/// The strings of a reply, also those of nested ones.
pub(super) fn elements_of(reply: &[u8]) -> Vec<&[u8]> {
    let string = |token| if let RespToken::Bulk(string) = token { Some(string) } else { None };
    RespToken::all(reply).filter_map(string).collect()
}

/// Where an element is a part of a name; the last such place. It is no part of a longer number.
fn place_in(name: &[u8], element: &[u8]) -> Option<usize> {
    let joins =
        |a: Option<&u8>, b: Option<&u8>| a.zip(b).is_some_and(|(a, b)| a.is_ascii_digit() && b.is_ascii_digit());
    (0..=name.len().checked_sub(element.len()).filter(|_| !element.is_empty())?).rfind(|at| {
        name[*at..].starts_with(element)
            && !joins(name[..*at].last(), element.first())
            && !joins(element.last(), name.get(at + element.len()))
    })
}

/// The names that follow one that was missed, if the longest element of some lists that it has is replaced by the next
/// ones of that list.
pub(super) fn next_names<'a>(missed: &'a [u8], lists: &'a [Vec<&'a [u8]>]) -> impl Iterator<Item = Vec<u8>> {
    let mut best: Option<(&[&[u8]], usize)> = None;
    for list in lists.iter().filter(|_| missed.len() <= LONGEST_NAME) {
        for nth in 0..list.len() {
            if best.is_none_or(|(known, _)| known[0].len() < list[nth].len()) {
                best = place_in(missed, list[nth]).map(|at| (&list[nth..], at)).or(best);
            }
        }
    }
    best.into_iter().flat_map(move |(elements, at)| {
        let (before, behind) = (&missed[..at], &missed[at + elements[0].len()..]);
        elements[1..].iter().filter(|it| it.len() <= LONGEST_NAME).map(move |it| [before, it, behind].concat())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strings_of_a_reply_are_found_at_any_depth() {
        let reply = b"*3\r\n$4\r\na\r\nb\r\n$-1\r\n*2\r\n:7\r\n$0\r\n\r\n$9\r\ncut";
        assert_eq!(elements_of(reply), [&b"a\r\nb"[..], b""]);
    }

    #[test]
    fn the_next_names_have_the_next_elements_in_the_place_of_the_longest_one() {
        let lists = ["e m x", "2 1 12 7 30", "ann bob"].map(|list| Vec::from_iter(list.split(' ').map(str::as_bytes)));
        let next = |missed: &str| {
            let names = next_names(missed.as_bytes(), &lists);
            Vec::from_iter(names.map(|name| String::from_utf8(name).unwrap())).join(" ")
        };
        assert_eq!(next("item:12:price"), "item:7:price item:30:price");
        assert_eq!(next("user:ann"), "user:bob");
        assert_eq!([next("k:120"), next("k:30")], ["", ""]);
    }
}
