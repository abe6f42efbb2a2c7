//! Reads the keys that the patterns of SORT name, on the cores that own them.
//!
//! This core reads its own keys in place. A sibling sends copies, a bounded amount at a time.

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::command::{PatternKey, PatternValueSink};
use gridkv_engine::store::Store;

use super::hold::HeldCores;
use super::{WorkHalt, WorkPart};

/// A sibling answers when it has copied so many bytes.
const COPIED_BYTES: usize = 1 << 20;

/// Keys that are not read yet, each with its number.
type UnreadKeys = VecDeque<(usize, PatternKey)>;

/// What a sibling has found, by the numbers of the keys, and the keys that it has not come to.
type SiblingReads = Result<(Vec<(usize, Vec<u8>)>, UnreadKeys), String>;

/// A [`gridkv_engine::command::PatternReader`] over this core's store and the held cores.
pub(super) fn read(
    own: &mut Store,
    held: &mut HeldCores<'_>,
    now: Millis,
    keys: &[PatternKey],
    found: &mut PatternValueSink<'_>,
) -> Result<(), String> {
    let mut unread = vec![UnreadKeys::new(); held.owners.cores()];
    for (nth, key) in keys.iter().enumerate() {
        match held.owners.owner_of(own.locate(&key.key)).index() {
            core if core != held.here => unread[core].push_back((nth, key.clone())),
            _ => value_of(own, key, now)?.map_or(Ok(()), |value| found(nth, value))?,
        }
    }
    loop {
        let asked: Vec<usize> = (0..unread.len()).filter(|core| !unread[*core].is_empty()).collect();
        if asked.is_empty() {
            return Ok(());
        }
        for &core in &asked {
            let keys = std::mem::take(&mut unread[core]);
            held.begin(core, move |part| part.read_some(keys));
        }
        // All answers are taken before any can fail: one that stayed would pass for that of the next job.
        let answers: Vec<_> = asked.iter().map(|core| held.result::<SiblingReads>(*core)).collect();
        for (core, answer) in asked.into_iter().zip(answers) {
            let (values, rest) = answer.map_err(WorkHalt::into_text)??;
            values.iter().try_for_each(|(nth, value)| found(*nth, value))?;
            unread[core] = rest;
        }
    }
}

fn value_of<'s>(store: &'s mut Store, key: &PatternKey, now: Millis) -> Result<Option<&'s [u8]>, String> {
    store.attempt_on(store.locate(&key.key));
    key.read(store, now).map_err(|error| error.to_string())
}

impl WorkPart<'_> {
    fn read_some(&mut self, mut keys: UnreadKeys) -> SiblingReads {
        let (mut values, mut bytes) = (Vec::new(), 0);
        while bytes < COPIED_BYTES
            && let Some((nth, key)) = keys.pop_front()
        {
            if let Some(value) = value_of(self.runner.store, &key, self.runner.now)? {
                bytes += value.len();
                values.push((nth, value.to_vec()));
            }
        }
        Ok((values, keys))
    }
}
