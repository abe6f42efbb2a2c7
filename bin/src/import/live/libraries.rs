//! Makes the function libraries of the target equal to the source's, except those that another client has loaded.
//!
//! Libraries cause no events, and cannot be watched. So they are compared after each walk.

use std::collections::BTreeSet;

use gridkv_net::feed::{LibraryCodes, LoadCounts};

use super::target::ImportTarget;
use crate::client::NodeAccess;
use crate::import::libraries;
use crate::server::{ServerFault, ServerLibraries};

const KEPT: &str = "function libraries that another client has written on the node";

#[derive(Default)]
pub(super) struct ImportedLibraries {
    /// What the import has left on the target.
    pub(super) own: ServerLibraries,
    /// The results of the last copy: what the target has and lacks, how many of its libraries are kept although they
    /// differ, and the name and the error of each that it has refused.
    pub(super) counts: LoadCounts,
    pub(super) kept: u64,
    pub(super) refused: Vec<(String, String)>,
}

impl ImportedLibraries {
    pub(super) fn copy(
        &mut self,
        wanted: &ServerLibraries,
        target: &mut ImportTarget,
        access: &NodeAccess,
    ) -> Result<(), ServerFault> {
        let (present, mut due) = (target.link.libraries()?, LibraryCodes::default());
        (self.counts, self.kept) = (LoadCounts::default(), 0);
        self.refused.clear();
        for name in BTreeSet::from_iter(wanted.keys().chain(self.own.keys()).cloned()) {
            let (code, found) = (wanted.get(&name), present.get(&name));
            if code == found {
                self.counts.libraries += u64::from(code.is_some());
            } else if found != self.own.get(&name) {
                self.counts.leave_out_library(KEPT, &name);
                self.kept += 1;
            } else if let Some(code) = code {
                due.0.insert(name, code.clone());
            } else {
                target.link.ask(&[&"FUNCTION", &"DELETE", &name])?;
                self.own.remove(&name);
            }
        }
        if due.0.is_empty() {
            return Ok(());
        }
        let mut node = access.connect().map_err(ServerFault::Passing)?;
        let sent = libraries::send(due.clone(), &mut node, (false, target.max_value), &mut self.counts);
        // Some may have arrived even if the connection was lost.
        self.own.extend(target.link.libraries()?.into_iter().filter(|(name, code)| due.0.get(name) == Some(code)));
        self.refused = sent.map_err(|error| ServerFault::Passing(access.unreachable(error)))?;
        Ok(())
    }
}
