//! Keeps the function libraries of the target equal to those of the source. The feed lacks them, so both are asked.

use gridkv_net::feed::shown_library;
use gridkv_net::line::OneLine;

use super::target::ExportTarget;
use crate::export::fatal_library::{FATAL_CALL, is_affected, is_fatal};
use crate::server::{ServerCommand, ServerFault, ServerLibraries};

#[derive(Default)]
pub(super) struct ExportedLibraries {
    /// The source's libraries at the last look.
    known: ServerLibraries,
    /// Why the target lacks one of them.
    pub(super) refusal: Option<String>,
}

impl ExportedLibraries {
    /// Returns whether it has changed something.
    pub(super) fn copy(&mut self, wanted: ServerLibraries, target: &mut ExportTarget) -> Result<bool, ServerFault> {
        if self.refusal.is_some() && wanted == self.known {
            return Ok(false);
        }
        let present = target.link.libraries()?;
        let may_crash = target.link.facts.get("valkey_version").is_some_and(is_affected);
        let new = wanted.iter().filter(|(name, code)| present.get(*name) != Some(code));
        let (fatal, new): (Vec<_>, Vec<_>) = new.partition(|(_, code)| may_crash && is_fatal(code));
        let old = present.keys().filter(|name| !wanted.contains_key(*name) || new.iter().any(|it| it.0 == *name));
        let load = |code: &Vec<u8>| ServerCommand::new(&[&"FUNCTION", &"LOAD", code]);
        // All deletions come first, because a function may have moved to another library.
        let (names, mut commands): (Vec<_>, Vec<_>) = old
            .map(|name| (name, ServerCommand::new(&[&"FUNCTION", &"DELETE", name])))
            .chain(new.iter().map(|&(name, code)| (name, load(code))))
            .unzip();
        // This brings an old version back if the new one is refused, and otherwise fails.
        commands.extend(new.iter().filter_map(|(name, _)| present.get(*name)).map(load));
        let refused = names.iter().zip(target.commit(commands)?).find_map(|(name, reply)| {
            let (name, why) = (shown_library(name), OneLine(reply.error()?));
            Some(format!("the target refuses the function library {name} ({why})"))
        });
        let withheld =
            fatal.first().map(|(name, _)| format!("the function library {} {FATAL_CALL}", shown_library(name)));
        self.refusal = withheld.or(refused).map(|why| format!("{why}; change it, or give --no-functions"));
        self.known = wanted;
        Ok(present != self.known)
    }
}
