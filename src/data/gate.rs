//! Holds the output of a core until the changes that it may reveal are on disk.
//!
//! A core that writes a log does not wait for the disk. It notes the log position that its output must wait for,
//! goes on, and releases the output when the log is safe up to there: appended, or with `fsync = always` synced.
//!
//! ```text
//!                        safe             noted
//!   positions ────────────┼─────────────────┼───▶      noted <= safe: the gate is open
//!       output for these  │ output for      │          otherwise it is shut, and new output
//!       has left          │ these is held   │          waits for `noted`
//! ```
//!
//! Contract: output leaves in order, never before its position is safe, and completely once it is. Replies wait
//! even if they changed nothing, because they may show changes of others.
//!
//! Pure code. Not here: the log and its syncing; replies to siblings, which the mesh holds by the same positions.

use std::collections::VecDeque;

/// From this many bytes of the log that are not safe yet, a core takes no further requests.
const CONGESTED: u64 = 8 << 20;

/// The log position that new output must wait for, and how far the log is on disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gate {
    noted: u64,
    safe: u64,
}

impl Gate {
    /// A gate that never shuts, for a core that promises nothing about disks.
    pub(crate) const fn open() -> Gate {
        Gate { noted: 0, safe: u64::MAX }
    }

    /// Lets nothing leave any more.
    pub(crate) fn close(&mut self) {
        (self.noted, self.safe) = (u64::MAX, 0);
    }

    /// The position that all output up to now waits for.
    #[inline]
    pub(crate) fn position(&self) -> u64 {
        self.noted
    }

    /// The position up to which the log is on disk.
    #[inline]
    pub(crate) fn safe(&self) -> u64 {
        self.safe
    }

    /// Whether output that waits for `position` may leave.
    #[inline]
    pub(crate) fn passes(&self, position: u64) -> bool {
        position <= self.safe
    }

    /// Whether new output may leave at once.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.passes(self.noted)
    }

    /// Whether the disk is so far behind that further requests should wait where they are.
    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        self.awaited_bytes() >= CONGESTED
    }

    /// Bytes of the log that output waits for.
    pub(crate) fn awaited_bytes(&self) -> u64 {
        self.noted.saturating_sub(self.safe)
    }

    /// Whether this gate can ever shut.
    #[inline]
    pub(crate) fn may_shut(&self) -> bool {
        self.safe != u64::MAX
    }

    /// Makes new output wait for `position`. A position lower than the present one changes nothing.
    pub(crate) fn note(&mut self, position: u64) {
        self.noted = self.noted.max(position);
    }

    /// The log is on disk up to `position`. A position lower than the present one changes nothing.
    pub(crate) fn release(&mut self, position: u64) {
        self.safe = self.safe.max(position);
    }
}

/// Which parts of a connection's output wait for which positions. The bytes are elsewhere; each `end` counts from
/// the first byte that has not left.
#[derive(Debug, Default)]
pub(crate) struct GatedOutput {
    /// Both positions and ends increase.
    parts: VecDeque<GatedPart>,
}

#[derive(Clone, Copy, Debug)]
struct GatedPart {
    position: u64,
    end: usize,
}

impl GatedOutput {
    /// Whether no output waits.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Makes the bytes of `len` that are not sealed yet wait for `position`.
    pub(crate) fn seal(&mut self, position: u64, len: usize) {
        match self.parts.back_mut() {
            Some(last) if last.end >= len => {}
            Some(last) if last.position >= position => last.end = len,
            _ if len == 0 => {}
            _ => self.parts.push_back(GatedPart { position, end: len }),
        }
    }

    /// Number of bytes that may leave.
    pub(crate) fn passing(&self, gate: &Gate) -> usize {
        let passing = self.parts.partition_point(|part| gate.passes(part.position));
        passing.checked_sub(1).map_or(0, |last| self.parts[last].end)
    }

    /// Whether any bytes may leave.
    #[inline]
    pub(crate) fn passes(&self, gate: &Gate) -> bool {
        self.parts.front().is_some_and(|part| gate.passes(part.position))
    }

    /// Removes this many bytes, which have left.
    pub(crate) fn sent(&mut self, bytes: usize) {
        while self.parts.front().is_some_and(|part| part.end <= bytes) {
            self.parts.pop_front();
        }
        self.parts.iter_mut().for_each(|part| part.end -= bytes);
    }
}

/// Single items that leave in order.
#[derive(Debug)]
pub(crate) struct GatedQueue<T> {
    /// Added in this turn. Their position is known at the end of the turn.
    fresh: Vec<T>,
    sealed: VecDeque<(u64, T)>,
}

impl<T> Default for GatedQueue<T> {
    fn default() -> GatedQueue<T> {
        GatedQueue { fresh: Vec::new(), sealed: VecDeque::new() }
    }
}

impl<T> GatedQueue<T> {
    /// Adds an item; the next [`GatedQueue::seal`] sets its position.
    pub(crate) fn push(&mut self, item: T) {
        self.fresh.push(item);
    }

    /// Makes the items added since the last call wait for `position`.
    #[inline]
    pub(crate) fn seal(&mut self, position: u64) {
        if !self.fresh.is_empty() {
            self.sealed.extend(self.fresh.drain(..).map(|item| (position, item)));
        }
    }

    /// Takes the next item if it may leave.
    #[inline]
    pub(crate) fn pop(&mut self, gate: &Gate) -> Option<T> {
        let (position, _) = self.sealed.front()?;
        if !gate.passes(*position) {
            return None;
        }
        self.sealed.pop_front().map(|(_, item)| item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_gate_is_shut_from_a_note_until_its_release() {
        let mut gate = Gate::default();
        assert!(gate.is_open() && gate.may_shut());
        gate.note(10);
        assert!(!gate.is_open() && !gate.passes(gate.position()) && gate.passes(0));
        gate.release(9);
        assert!(!gate.is_open() && gate.passes(9));
        gate.release(10);
        assert!(gate.is_open());
        // Neither position decreases.
        gate.note(5);
        gate.release(5);
        assert_eq!((gate.position(), gate.safe()), (10, 10));
    }

    #[test]
    fn a_gate_that_promises_nothing_never_shuts() {
        let mut gate = Gate::open();
        gate.note(u64::MAX);
        assert!(gate.is_open() && !gate.may_shut());
    }

    #[test]
    fn output_of_one_position_is_one_part() {
        let mut held = GatedOutput::default();
        for len in [0, 3, 3, 7] {
            held.seal(5, len);
        }
        held.seal(6, 7);
        assert_eq!(held.parts.len(), 1);
        held.seal(6, 8);
        assert_eq!(held.parts.len(), 2);
        let mut gate = Gate::default();
        gate.release(5);
        assert_eq!(held.passing(&gate), 7);
        held.sent(7);
        assert_eq!((held.passing(&gate), held.parts.len(), held.parts[0].end), (0, 1, 1));
    }

    #[test]
    fn things_wait_for_the_end_of_their_turn_and_keep_their_order() {
        let (mut gate, mut queue) = (Gate::default(), GatedQueue::default());
        queue.push('a');
        // The gate is open, but the changes of this turn are not noted yet.
        assert_eq!(queue.pop(&gate), None);
        gate.note(1);
        queue.seal(gate.position());
        queue.push('b');
        queue.push('c');
        gate.note(2);
        queue.seal(gate.position());
        assert_eq!(queue.pop(&gate), None);
        gate.release(1);
        assert_eq!((queue.pop(&gate), queue.pop(&gate)), (Some('a'), None));
        gate.release(2);
        assert_eq!((queue.pop(&gate), queue.pop(&gate), queue.pop(&gate)), (Some('b'), Some('c'), None));
    }

    /// Events that affect a connection's output, in the form in which a core's turns cause them.
    #[derive(Clone, Debug)]
    enum GateStep {
        /// A turn: output and log grow by these numbers of bytes, and the output is flushed. The kernel may still
        /// be busy.
        Turn { says: usize, logs: u64, busy: bool },
        /// A sync completes for this percentage of the unsynced log.
        Sync(u64),
    }

    fn step() -> impl Strategy<Value = GateStep> {
        prop_oneof![
            3 => (0usize..20, 0u64..3, any::<bool>())
                .prop_map(|(says, logs, busy)| GateStep::Turn { says, logs, busy }),
            1 => (0u64..=100).prop_map(GateStep::Sync),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]

        /// The model keeps the position of every byte. What leaves must be the longest prefix that is safe, and
        /// everything must leave in the end.
        #[test]
        fn output_leaves_in_order_when_it_is_safe_and_as_soon(steps in proptest::collection::vec(step(), 1..60)) {
            let (mut gate, mut held) = (Gate::default(), GatedOutput::default());
            // Each output byte is its number, with the position that it waits for.
            let (mut out, mut waits_for, mut said, mut left) = (Vec::new(), VecDeque::new(), 0usize, 0usize);
            let last = [GateStep::Sync(100), GateStep::Turn { says: 0, logs: 0, busy: false }];
            for step in steps.into_iter().chain(last) {
                match step {
                    GateStep::Sync(percent) => {
                        gate.release(gate.safe() + (gate.position() - gate.safe()) * percent / 100);
                    }
                    GateStep::Turn { says, logs, busy } => {
                        out.extend(said..said + says);
                        said += says;
                        gate.note(gate.position() + logs);
                        waits_for.extend(std::iter::repeat_n(gate.position(), says));
                        held.seal(gate.position(), out.len());
                        if busy {
                            continue;
                        }
                        let passing = held.passing(&gate);
                        let safe = waits_for.iter().take_while(|&&position| position <= gate.safe()).count();
                        prop_assert_eq!(passing, safe);
                        prop_assert_eq!(held.passes(&gate), safe > 0);
                        for byte in out.drain(..passing) {
                            prop_assert_eq!(byte, left);
                            left += 1;
                        }
                        waits_for.drain(..passing);
                        held.sent(passing);
                        prop_assert_eq!(held.is_empty(), out.is_empty());
                    }
                }
            }
            prop_assert_eq!(left, said);
            prop_assert!(held.is_empty());
        }
    }
}
