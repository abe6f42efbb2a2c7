//! Seeded writes of all types, and a judge that reads both sides whole, without the command `compare`.

use std::collections::BTreeMap;

use super::super::text;
use super::super::types::content;
use crate::support::resp::{Client, Reply, ask};

/// `#` is the number of a key, `?` a small number, `%` a rising ID, and `^` a recent one. `;` ends a command.
const WRITES: &str = "SET k# ?|APPEND k# ?|INCR n#|SETRANGE k# ? x|SET k# v PX 1?|SET k# v EX 9999|PFADD p# ?|\
    SETBIT b# 9????? 1|BITFIELD b# SET u8 ?? ? INCRBY u8 8????? 1|APPEND b# ?|EXPIRE b# 9999|PERSIST b#|DEL b2|\
    HINCRBY h# f? 1|HSET h# f? ? f ?|HDEL h# f?|HEXPIRE h# 9999 FIELDS 2 f f?|HPEXPIRE h# 1? FIELDS 1 f?|\
    HPERSIST h# FIELDS 1 f?|RPUSH l# ? ? ? ?|LPUSH l# ? ? ?|LPOP l#|RPOP l# 2|LSET l# ? ?|LREM l# 0 ?|LREM l# -2 ?|\
    LINSERT l# AFTER ? ?|LINSERT l# BEFORE ? ?|LTRIM l# 1 -2|LMOVE l# l1 LEFT RIGHT|SADD s# ? ?|SPOP s#|\
    SUNIONSTORE s2 s1 s2|ZADD z# ? ? -inf ? 1e300 ?|ZINCRBY z# 0.1 ?|ZPOPMIN z#|ZREMRANGEBYRANK z# 2 3|ZREM z# ?|\
    XADD x# % f? ? g ?|XADD x# % f ?|XADD x# % f ?|XADD x1 MAXLEN 5 % f ?|XTRIM x2 MINID ^|XDEL x# ^ ^ ^|XSETID x# %|\
    XGROUP CREATE x# g 0 MKSTREAM|XGROUP CREATE x# h $|XGROUP DESTROY x# h|XGROUP SETID x# h ^|\
    XREADGROUP GROUP g c? COUNT 2 STREAMS x# >|XREADGROUP GROUP h c? COUNT 9 STREAMS x# >|\
    XREADGROUP GROUP g c? STREAMS x# 0|XACK x# g ^ ^ ^|XAUTOCLAIM x# g c? 0 0 COUNT 1|XGROUP DELCONSUMER x# g c?|\
    EXPIRE @# 9999|PERSIST @#|EXPIRE l# 9999;RPUSH l# ?;LPOP l#|PEXPIRE @2 1?|DEL @2|RENAME @2 other|\
    COPY @1 @2 REPLACE|MOVE @2 9|SELECT 0|SELECT 0|SELECT 9|MULTI;INCR n#;RPUSH l# ?;EXEC";

pub(in crate::moving) struct RandomWriter {
    seed: u64,
    id: usize,
    writes: Vec<&'static str>,
}

impl RandomWriter {
    /// Leaves out the writes that have one of these words. `GRIDKV_TEST_SEED` chooses another history.
    pub(in crate::moving) fn without(words: &[&str]) -> RandomWriter {
        let seed = std::env::var("GRIDKV_TEST_SEED").map_or(1, |seed| seed.parse().expect("a seed is a number"));
        let mut writer = RandomWriter { seed, id: 10_000, writes: Vec::new() };
        writer.leave_out(words);
        writer
    }

    pub(in crate::moving) fn leave_out(&mut self, words: &[&str]) {
        self.writes = WRITES.split('|').filter(|line| !words.iter().any(|word| line.contains(word))).collect();
    }

    fn below(&mut self, limit: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) as usize % limit
    }

    pub(in crate::moving) fn write(&mut self, server: &mut Client, count: usize) {
        let mut lines = Vec::new();
        for _ in 0..count {
            let (nth, key, kind) = (self.below(self.writes.len()), self.below(3), self.below(6));
            let line = String::from_iter(self.writes[nth].chars().map(|sign| match sign {
                '#' => key.to_string(),
                '@' => "khlszx"[kind..=kind].to_owned(),
                '?' => self.below(10).to_string(),
                '^' => (self.id - self.below(20)).to_string(),
                '%' => {
                    self.id += 1;
                    self.id.to_string()
                }
                sign => sign.to_string(),
            }));
            lines.extend(line.split(';').map(|line| line.split(' ').map(Vec::from).collect()));
        }
        // No later write replaces these two lists, which would hide an edit that is lost or doubled.
        let lasting = "RPUSH log #;RPUSH q# a;EXPIRE q# 9999;RPUSH q# b;RPUSH q# c".replace('#', &self.id.to_string());
        lines.extend(lasting.split(';').map(|line| line.split(' ').map(Vec::from).collect()));
        server.pipeline(&lines);
    }
}

/// Makes the first collection of each type so large that the feed copies it in pieces. The stream has pending entries
/// that are trimmed or deleted, and a last ID that no entry has.
pub(in crate::moving) fn fill(server: &mut Client) {
    let pairs = Vec::from_iter((0..700).map(|n| format!("{n} {n:0120}"))).join(" ");
    let mut lines = Vec::from(["HSET h0", "RPUSH l0", "SADD s0", "ZADD z0"].map(|it| format!("{it} {pairs}")));
    lines.extend((1..700).map(|n| format!("XADD x0 0-{n} f{} {n:0120}", n % 9)));
    let rest =
        "XGROUP CREATE x0 g 0|XREADGROUP GROUP g ann COUNT 600 STREAMS x0 >|XTRIM x0 MINID 0-5|XDEL x0 0-99 0-699";
    lines.extend(rest.split('|').map(str::to_owned));
    let lines = Vec::from_iter(lines.iter().map(|line| line.split(' ').map(Vec::from).collect()));
    assert_eq!(server.pipeline(&lines).into_iter().find(Reply::is_error), None);
}

fn everything(server: &mut Client) -> BTreeMap<String, Vec<Reply>> {
    let named = |map: &Reply, name: &str| {
        map.elements().chunks(2).find(|pair| pair[0].bytes() == name.as_bytes()).expect(name)[1].clone()
    };
    let mut all = BTreeMap::new();
    for library in ask(server, "FUNCTION LIST WITHCODE").elements() {
        all.insert(text(named(library, "library_code").bytes()), Vec::new());
    }
    for database in [9, 1, 0] {
        assert_eq!(ask(server, &format!("SELECT {database}")), Reply::ok());
        for key in ask(server, "KEYS *").elements().iter().map(|key| text(key.bytes())) {
            let mut value = content(server, &key);
            value.push(server.call(&["PEXPIRETIME", &key]));
            if let Reply::Array(times) = ask(server, &format!("HPEXPIRETIME {key} FIELDS 5 f0 f1 f2 f3 f4")) {
                value.extend(times.into_iter().filter(|time| time.integer() > 0));
            }
            if let full @ Reply::Array(_) = server.call(&["XINFO", "STREAM", &key, "FULL"]) {
                value.extend(["entries-added", "max-deleted-entry-id"].map(|name| named(&full, name)));
                for group in named(&full, "groups").elements() {
                    value.extend(named(group, "consumers").elements().iter().map(|it| named(it, "name")));
                }
            }
            all.insert(format!("{key} of database {database}"), value);
        }
    }
    all
}

/// The keys and libraries in which two servers differ.
pub(in crate::moving) fn differences(a: &mut Client, b: &mut Client) -> Vec<String> {
    let (a, mut b) = (everything(a), everything(b));
    let differing = Vec::from_iter(a.into_iter().filter(|(key, value)| b.remove(key).as_ref() != Some(value)));
    differing.into_iter().chain(b).map(|(key, _)| key).collect()
}
