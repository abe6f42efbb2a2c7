//! Sends the libraries of functions of an import, after its keys, and sorts out those that the node does not take.
//!
//! A library is treated as a key is. It replaces the one of its name, unless existing ones are kept. One that the node
//! cannot hold is left out; any other refusal fails the import. Both are named.

use std::io::{self, BufReader};

use gridkv_net::feed::{FeedRefusal, LibraryCodes, LoadCounts, shown_library};

use crate::client::{self, NodeStream};

const REFUSED: &str = "function libraries that the node refused";
const EXISTING: &str = "function libraries whose name, or one of whose functions, the node had";
const LONG: &str = "function libraries that are longer than the node's max_value";
const NO_LUA: &str = "function libraries, because the node has no Lua";
const NO_RIGHT: &str = "function libraries, because the user lacks +function|load";
pub(crate) const UNWANTED: &str = "function libraries, because of --no-functions";

/// Sends the libraries, and counts them. Returns the errors of those that were refused, each with the library's name.
pub(super) fn send(
    mut libraries: LibraryCodes,
    node: &mut BufReader<NodeStream>,
    (keeps_existing, max_value): (bool, usize),
    counts: &mut LoadCounts,
) -> io::Result<Vec<(String, String)>> {
    libraries.0.retain(|name, code| {
        let fits = code.len() <= max_value;
        if !fits {
            counts.leave_out_library(LONG, name);
        }
        fits
    });
    let unsent = libraries.send(keeps_existing, max_value, |words| client::ask(node, words))?;
    counts.libraries += (libraries.0.len() - unsent.len()) as u64;
    let mut refused = Vec::new();
    for (name, error) in unsent {
        let what = match () {
            () if FeedRefusal::of(&error) == FeedRefusal::NoSuchCommand => NO_LUA,
            // Such a user could always import the keys.
            () if error.starts_with("NOPERM") => NO_RIGHT,
            () if keeps_existing && error.ends_with(" already exists") => EXISTING,
            () => REFUSED,
        };
        counts.leave_out_library(what, name);
        refused.extend((what == REFUSED).then(|| (shown_library(name), error)));
    }
    Ok(refused)
}

/// What to do when a node refuses a library, if that is not the same as for a key.
pub(super) fn hint(error: &str) -> Option<&'static str> {
    Some(match error.split(' ').next()? {
        "OOM" if error.contains("libraries") => "make room with FUNCTION DELETE or FUNCTION FLUSH, and import again",
        "ERR" if error.ends_with(" already exists") => {
            "another library of the node has that function: remove it with FUNCTION DELETE, and import again"
        }
        "ERR" => "change the library so that it runs on Luau (docs/SCRIPTS.md), and send it with FUNCTION LOAD",
        _ => return None,
    })
}
