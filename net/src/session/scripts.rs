//! On a node that is alone, a script whose declared keys are on one core runs there like any command: as a function
//! call, or as a frame in a lane.
//!
//! But a script may use any key. Then it is undone, comes back, and a task runs it as coordinated work. Nothing must
//! have overtaken it by then, so only further scripts for the same core follow one that is under way. They form a
//! *run*; once one of a run comes back, all behind it do.

use gridkv_engine::command::{self, Spec};
use gridkv_engine::hash::KeyHash;

use super::{Backplane, CommandOutcome, DirectScripts, Session};
use crate::budget::FREE_BYTES;
use crate::mesh::CoreId;
use crate::request::RemoteAnswer;
use crate::request::packed::fields;

/// Where a script can run directly.
#[derive(Clone, Copy, Debug)]
pub struct ScriptHome {
    /// The owner of its declared keys.
    pub core: CoreId,
    /// That of the first one.
    pub hash: KeyHash,
    /// The SHA-1 of its text, or of its library, in hexadecimal digits.
    pub name: [u8; 40],
}

/// What a task must know of a script that has come back. Nothing of it was done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptTry {
    /// How many of its calls are in the statistics already.
    pub accounted: u32,
    /// Whether it needs keys of other cores, or locked ones.
    pub has_strayed: bool,
    /// Whether it must be admitted again: it may have waited for long, and clients may be paused by now.
    pub is_late: bool,
}

impl ScriptTry {
    /// As the number of a reply.
    pub fn to_aux(self) -> i64 {
        i64::from(self.accounted) << 2 | i64::from(self.has_strayed) << 1 | i64::from(self.is_late)
    }

    fn from_aux(aux: i64) -> ScriptTry {
        ScriptTry { accounted: (aux >> 2) as u32, has_strayed: aux & 2 != 0, is_late: aux & 1 != 0 }
    }
}

/// The scripts of a connection that are in a lane.
#[derive(Debug)]
pub(super) struct ScriptRun {
    to: CoreId,
    /// Slots and arguments. They wait for the last one, so that one task gets all.
    returned: Vec<(u32, ScriptTry, Vec<u8>)>,
}

impl Session {
    /// Runs or sends a script. `None` if it needs a task from the start.
    pub(super) fn script(
        &mut self,
        (spec, args): (&'static Spec, &[&[u8]]),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        let run = self.barrier.scripts.as_ref().map(|run| run.to);
        // While its task lacks memory, it would run in vain again and again.
        if run.is_none() && (self.is_waiting() || back.is_short_of_memory()) || !self.plain {
            return None;
        }
        // A longer frame would need a grant of memory.
        let is_short = || args.iter().map(|arg| 4 + arg.len()).sum::<usize>() <= FREE_BYTES;
        let home = back.home_of(&self.client, spec, args).filter(|home| back.runs(home.core) || is_short());
        let Some(home) = home.filter(|home| run.is_none_or(|to| to == home.core)) else {
            return run.map(|_| CommandOutcome::Later);
        };
        if back.runs(home.core) {
            if let Err(tried) = back.run_script(&self.client, &home, spec, args, out) {
                let need = back.need_of_task(spec, args);
                if let Some(step) = self.lacks(need, back, out) {
                    return Some(step);
                }
                self.barrier.batch = Some(self.open_barrier());
                self.promise(need.bytes);
                back.retry_script(self.barrier.batch?, &self.client, spec, args, tried);
            }
        } else if back.has_room(home.core) {
            let slot = self.open_barrier();
            back.send_script((slot, run.is_some()), &self.client, &home, spec, args);
            (self.barrier.batch, self.barrier.scripts) =
                (Some(slot), Some(ScriptRun { to: home.core, returned: Vec::new() }));
        } else {
            return Some(CommandOutcome::Later);
        }
        Some(CommandOutcome::Done)
    }

    /// Takes a script that has come back.
    #[cold]
    pub(super) fn on_returned_script(&mut self, slot: u32, answer: &RemoteAnswer<'_>, back: &mut impl DirectScripts) {
        if let Some(run) = &mut self.barrier.scripts {
            run.returned.push((slot, ScriptTry::from_aux(answer.aux), answer.bytes.to_vec()));
        }
        let is_last = self.barrier.slot == Some(slot);
        for (slot, tried, args) in self.barrier.scripts.take_if(|_| is_last).into_iter().flat_map(|run| run.returned) {
            let args = fields(&args).expect("this session has sent it");
            let spec = command::resolve(&args).expect("this session has admitted it");
            back.retry_script(slot, &self.client, spec, &args, tried);
        }
    }
}
