//! The letters of the sequence between the cores of a node.
//!
//! Not here: what they say ([`gridkv_cluster::generation`]).

use gridkv_cluster::generation::SequenceLetter;

use super::ClusterPart;
use crate::data::gate::Gate;

impl ClusterPart {
    /// Gives `send` the letters that may leave. The log must have got all changes. Returns whether there were any.
    #[inline]
    pub(crate) fn send_sequence_letters(&mut self, gate: &Gate, mut send: impl FnMut(SequenceLetter)) -> bool {
        let letters = self.out.take_letters();
        let mut has_any = letters.len() > 0;
        letters.for_each(|letter| if letter.awaits_log { self.letters.push(letter) } else { send(letter) });
        self.letters.seal(gate.position());
        while let Some(letter) = self.letters.pop(gate) {
            has_any = true;
            send(letter);
        }
        has_any
    }

    pub(crate) fn on_letter(&mut self, letter: SequenceLetter) {
        self.shards.on_letter(letter);
    }
}
