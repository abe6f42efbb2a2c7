//! Splits a command with independent keys, such as `MGET` or `DEL`, into a command for each core or each shard.
//!
//! The parts run independently, and a [`Gathering`] merges their replies.

use gridkv_engine::command::{Flags, Merge, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};

use super::gather::{Gathering, PartedCall};
use crate::frame::{FrameHead, FrameKind};

/// The [`FrameHead::index`] of a part between cores. The core that runs a part does not count it.
#[derive(Clone, Copy, Debug)]
pub struct PartIndex;

impl PartIndex {
    const PART: u32 = 1 << 30;
    const TIMED: u32 = 1 << 29;

    /// The index of a call's part with this number.
    pub fn of(call: &PartedCall, number: usize) -> u32 {
        PartIndex::PART | if call.is_sample.is_some() { PartIndex::TIMED } else { 0 } | number as u32
    }

    /// The number in such an index.
    pub fn number(index: u32) -> usize {
        (index % PartIndex::TIMED) as usize
    }

    /// Whether the reply to this request must tell its time; `None` if the request is no part.
    #[inline]
    pub fn is_timed(head: &FrameHead) -> Option<bool> {
        let is_part = head.index & PartIndex::PART != 0 && head.kind == FrameKind::Command as u8;
        is_part.then_some(head.index & PartIndex::TIMED != 0)
    }
}

/// One part of a command.
#[derive(Debug)]
pub struct CommandPart<'a> {
    /// The number of its core or its shard.
    pub place: u16,
    /// The hash of its first key.
    pub hash: KeyHash,
    /// The command with these keys alone.
    pub args: Vec<&'a [u8]>,
}

/// A command whose keys are in several places.
#[derive(Debug)]
pub struct SplitCommand<'a> {
    spec: &'static Spec,
    args: &'a [&'a [u8]],
    /// The place, the position among the arguments and the hash of each key, in that order.
    keys: Vec<(u16, u32, KeyHash)>,
    /// The number of keys of each part, if the command has that in front of its keys.
    counts: Vec<String>,
}

impl<'a> SplitCommand<'a> {
    /// `args` must have whole groups of a key and its values.
    pub fn new(
        spec: &'static Spec,
        args: &'a [&'a [u8]],
        keyspace: Keyspace,
        place: impl Fn(KeyHash) -> u16,
    ) -> SplitCommand<'a> {
        let hashes = spec.keys(args).map(|at| (at as u32, keyspace.locate(args[at])));
        let mut keys: Vec<_> = hashes.map(|(at, hash)| (place(hash), at, hash)).collect();
        keys.sort_unstable_by_key(|&(place, at, _)| u64::from(place) << 32 | u64::from(at));
        let mut split = SplitCommand { spec, args, keys, counts: Vec::new() };
        if spec.first_key > 1 {
            split.counts = split.keys_of_parts().map(|keys| keys.len().to_string()).collect();
        }
        split
    }

    fn keys_of_parts(&self) -> impl Iterator<Item = &[(u16, u32, KeyHash)]> {
        self.keys.chunk_by(|left, right| left.0 == right.0)
    }

    /// The parts, by rising places. Each has its keys in the command's order, and all options.
    pub fn parts(&self) -> impl Iterator<Item = CommandPart<'_>> {
        let step = self.spec.step as usize;
        let options = &self.args[self.spec.first_key as usize + self.keys.len() * step..];
        self.keys_of_parts().enumerate().map(move |(number, keys)| {
            let mut args = Vec::with_capacity(2 + keys.len() * step + options.len());
            args.push(self.args[0]);
            args.extend(self.counts.get(number).map(String::as_bytes));
            args.extend(keys.iter().flat_map(|&(_, at, _)| &self.args[at as usize..][..step]).chain(options));
            CommandPart { place: keys[0].0, hash: keys[0].2, args }
        })
    }

    /// What merges the replies of the parts, by their numbers.
    pub fn gathering(&self, merge: Merge) -> Gathering {
        let (first, step) = (self.spec.first_key as usize, self.spec.step as usize);
        let mut order = vec![0; if merge == Merge::Array { self.keys.len() } else { 0 }];
        for (part, keys) in (0..).zip(self.keys_of_parts()).filter(|_| merge == Merge::Array) {
            keys.iter().for_each(|&(_, at, _)| order[(at as usize - first) / step] = part);
        }
        Gathering::new(merge, self.keys_of_parts().count(), order, self.spec.flags.contains(Flags::WRITE))
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;

    use super::*;
    use crate::frame::ReplyStatus;
    use crate::request::RemoteAnswer;
    use crate::resp::Protocol;

    /// By shards. The slot of `b` is lower than that of `a`.
    fn split<'a>(args: &'a [&'a [u8]]) -> SplitCommand<'a> {
        let keyspace = Keyspace { by_slots: true, ..Keyspace::default() };
        SplitCommand::new(command::resolve(args).unwrap(), args, keyspace, |hash| keyspace.shard(hash).0)
    }

    fn parts_of(line: &str) -> Vec<String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        split(&args).parts().map(|part| String::from_utf8(part.args.join(&b' ')).unwrap()).collect()
    }

    #[test]
    fn each_shard_gets_its_keys_in_their_order_with_their_values_and_all_options() {
        assert_eq!(parts_of("DEL {a}2 b {a}1 b"), ["DEL b b", "DEL {a}2 {a}1"]);
        assert_eq!(parts_of("MSET a 1 b 2 a 3"), ["MSET b 2", "MSET a 1 a 3"]);
        assert_eq!(parts_of("MSETEX 3 a 1 b 2 {a}c 3 EX 9"), ["MSETEX 1 b 2 EX 9", "MSETEX 2 a 1 {a}c 3 EX 9"]);
    }

    #[test]
    fn values_are_merged_in_the_order_of_the_keys() {
        let args: [&[u8]; 4] = [b"MGET", b"a", b"b", b"{a}c"];
        let mut gathering = split(&args).gathering(Merge::Array);
        for (part, bytes) in [(1, &b"*2\r\n$1\r\nA\r\n$-1\r\n"[..]), (0, b"*1\r\n$1\r\nB\r\n")] {
            gathering.add(part, &RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes });
        }
        let mut out = Vec::new();
        gathering.finish(Protocol::Resp2, &mut out);
        assert_eq!(out, b"*3\r\n$1\r\nA\r\n$1\r\nB\r\n$-1\r\n");
    }
}
