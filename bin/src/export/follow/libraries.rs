//! Keeps the function libraries of the target equal to those of the source. The feed lacks them, so both are asked.

use gridkv_net::feed::shown_library;
use gridkv_net::line::OneLine;

use super::target::ExportTarget;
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
        // All deletions come first, because a function may have moved to another library.
        let old = present.iter().filter(|(name, code)| wanted.get(*name) != Some(code));
        let new = wanted.iter().filter(|(name, code)| present.get(*name) != Some(code));
        let (names, commands): (Vec<_>, Vec<_>) = old
            .map(|(name, _)| (name, ServerCommand::new(&[&"FUNCTION", &"DELETE", name])))
            .chain(new.map(|(name, code)| (name, ServerCommand::new(&[&"FUNCTION", &"LOAD", code]))))
            .unzip();
        self.refusal = names.iter().zip(target.commit(commands)?).find_map(|(name, reply)| {
            let (name, why) = (shown_library(name), OneLine(reply.error()?));
            Some(format!("the target refuses the function library {name} ({why}); change it, or give --no-functions"))
        });
        self.known = wanted;
        Ok(present != self.known)
    }
}
