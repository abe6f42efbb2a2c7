//! Splits a command with independent keys, such as `MGET` or `DEL`, into a command for each shard. Pure.
//!
//! A request of the replicated log is about one shard. The parts run independently, and their replies are merged like
//! those of several cores ([`Gathering`]).

use gridkv_engine::command::{Flags, Merge, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_net::session::Gathering;

use super::encoding::push_argument;

/// A command whose keys are in several shards.
pub(super) struct SplitCommand<'a> {
    spec: &'static Spec,
    args: &'a [&'a [u8]],
    keyspace: Keyspace,
    /// The hash and the position among the arguments of each key, by shard, and in a shard in the command's order.
    keys: Vec<(KeyHash, usize)>,
}

impl<'a> SplitCommand<'a> {
    /// `args` must have whole groups of a key and its values.
    pub(super) fn new(spec: &'static Spec, args: &'a [&'a [u8]], keyspace: Keyspace) -> SplitCommand<'a> {
        let mut keys: Vec<_> = spec.keys(args).map(|at| (keyspace.locate(args[at]), at)).collect();
        keys.sort_unstable_by_key(|&(hash, at)| (keyspace.shard(hash), at));
        SplitCommand { spec, args, keyspace, keys }
    }

    /// The keys of each part.
    pub(super) fn parts(&self) -> impl Iterator<Item = &[(KeyHash, usize)]> {
        self.keys.chunk_by(|left, right| self.keyspace.shard(left.0) == self.keyspace.shard(right.0))
    }

    /// Bytes of the longest part, at most.
    pub(super) fn longest_part(&self) -> usize {
        let bytes = |args: &[&[u8]]| args.iter().map(|arg| 4 + arg.len()).sum::<usize>();
        let parts = self.parts().map(|keys| keys.iter().map(|&(_, at)| bytes(self.group(at))).sum::<usize>());
        parts.max().unwrap_or(0) + bytes(&self.args[..self.spec.first_key as usize]) + bytes(self.options())
    }

    /// Replaces `payload` by the arguments of the part with these keys.
    pub(super) fn write(&self, keys: &[(KeyHash, usize)], payload: &mut Vec<u8>) {
        payload.clear();
        push_argument(payload, self.args[0]);
        if self.spec.first_key > 1 {
            push_argument(payload, keys.len().to_string().as_bytes());
        }
        let groups = keys.iter().flat_map(|&(_, at)| self.group(at));
        groups.chain(self.options()).for_each(|argument| push_argument(payload, argument));
    }

    /// What merges the replies of the parts, by their numbers.
    pub(super) fn gathering(&self, merge: Merge) -> Gathering {
        let mut order = vec![0; if merge == Merge::Array { self.keys.len() } else { 0 }];
        for (part, keys) in (0..).zip(self.parts()).filter(|_| merge == Merge::Array) {
            keys.iter().for_each(|&(_, at)| order[(at - self.spec.first_key as usize) / self.step()] = part);
        }
        let parts = self.parts().count();
        Gathering::new(merge, parts as u32, parts, order, self.spec.flags.contains(Flags::WRITE))
    }

    fn step(&self) -> usize {
        self.spec.step.max(1) as usize
    }

    /// A key with its values.
    fn group(&self, at: usize) -> &[&[u8]] {
        &self.args[at..at + self.step()]
    }

    fn options(&self) -> &[&[u8]] {
        &self.args[self.spec.first_key as usize + self.keys.len() * self.step()..]
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;
    use gridkv_net::frame::ReplyStatus;
    use gridkv_net::resp::Protocol;
    use gridkv_net::session::RemoteAnswer;

    use super::super::encoding::with_arguments;
    use super::*;

    /// The slot of `b` is lower than that of `a`.
    fn keyspace() -> Keyspace {
        Keyspace { by_slots: true, ..Keyspace::default() }
    }

    fn parts_of(line: &str) -> Vec<String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let split = SplitCommand::new(command::resolve(&args).unwrap(), &args, keyspace());
        let parts = split.parts().map(|keys| {
            let mut payload = Vec::new();
            split.write(keys, &mut payload);
            assert!(payload.len() <= split.longest_part());
            with_arguments(&payload, |args| String::from_utf8(args.unwrap().join(&b' ')).unwrap())
        });
        parts.collect()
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
        let mut gathering =
            SplitCommand::new(command::resolve(&args).unwrap(), &args, keyspace()).gathering(Merge::Array);
        for (part, bytes) in [(1, &b"*2\r\n$1\r\nA\r\n$-1\r\n"[..]), (0, b"*1\r\n$1\r\nB\r\n")] {
            gathering.add(part, &RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes });
        }
        let mut out = Vec::new();
        gathering.finish(Protocol::Resp2, &mut out);
        assert_eq!(out, b"*3\r\n$1\r\nA\r\n$1\r\nB\r\n$-1\r\n");
    }
}
