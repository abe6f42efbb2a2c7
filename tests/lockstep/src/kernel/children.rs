//! What a test does with the processes that it starts: it gives them files for their output, signals them, and waits.

use super::call::{CallContext, CallResult, Hardware, NoResult, ProcessState};
use super::descriptors::OpenKind;

impl ProcessState {
    /// Returns the state of a new child, which writes its standard output and error to these descriptors.
    pub(crate) fn add_child(&mut self, child: i32, outputs: [Option<u64>; 2]) -> ProcessState {
        self.children.insert(child, None);
        let outputs = outputs.map(|descriptor| match self.descriptors.get(descriptor?).ok()?.kind {
            OpenKind::File { id, .. } => Some(id),
            _ => None,
        });
        ProcessState { outputs, ..ProcessState::default() }
    }
}

impl Hardware {
    /// Lets `/proc` tell whether a child is stopped. It never shows as running, because computing takes no time.
    pub(crate) fn show_child(&mut self, child: i32, is_stopped: bool) {
        let state = if is_stopped { 'T' } else { 'S' };
        self.disk.install(&format!("/proc/{child}/task/0/stat"), &format!("0 (child) {state} "));
    }
}

impl CallContext<'_> {
    pub(super) fn signal_child(&self, child: i32, signal: i32) -> CallResult {
        match (self.process.children.get(&child), signal) {
            (None, _) => Err(libc::ESRCH.into()),
            (Some(Some(_)), _) => Ok(0),
            (_, libc::SIGKILL | libc::SIGTERM | libc::SIGSTOP | libc::SIGCONT) => {
                Err(NoResult::Signals { child, signal })
            }
            _ => Err(NoResult::Unknown),
        }
    }

    /// The end of a child wakes all threads of its parent.
    pub(super) fn wait_for_child(&mut self, child: i32, target: u64, flags: i32) -> CallResult {
        match *self.process.children.get(&child).ok_or(libc::ECHILD)? {
            Some(status) => self.store(target, &status.to_le_bytes()).and(Ok(child.into())),
            None if flags & libc::WNOHANG != 0 => Ok(0),
            None => Err(NoResult::Waits),
        }
    }
}
