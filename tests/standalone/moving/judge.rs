//! Random commands go to a real primary. A node that follows it must have the keys of its real replica, and so must
//! a node that imports its append-only files.
//!
//! Keys `e0` to `e5` get only commands that a node can repeat, and must be exact. Keys `r0` to `r5` also get those that
//! it must leave out: they may be absent, but never false. A server refuses the commands that it does not know.
//! `GRIDKV_TEST_SEED` chooses another history.

use std::path::Path;

use super::types::content;
use super::{ask, import, info, text, until_level};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply};
use crate::support::{Node, until};

/// `K` is the key that changes, `S` another key that it may be made of, `M` one that is removed too; `V` a value, `N`
/// a small number, `D` a database; `T` seconds to live, `P` milliseconds, `A` a moment in seconds. `;` ends a command.
const EXACT: &str = "SET K V|SET K N|SET K V NX|SET K V XX GET|SET K N EX T|SET K V PX P|SET K V EXAT A|SET K V KEEPTTL|\
    SET K V IFEQ N|SET K N IFNE V EX T|SETNX K N|SETEX K T V|PSETEX K P N|GETSET K V|GETDEL K|GETEX K EX T|\
    GETEX K PERSIST|MSET K V K N|MSETNX K V K N|MSETEX 2 K V K N EX T|MSETEX 1 K N XX KEEPTTL|DELEX K IFNE N|\
    DELIFEQ K N|INCR K|DECRBY K N|INCRBYFLOAT K 0.1|INCREX K BYINT N EX T|APPEND K V|SETRANGE K N V|SETBIT K N 1|\
    BITFIELD K OVERFLOW SAT INCRBY u4 N 9 GET i8 0 SET i5 #2 N|BITOP XOR K S S|BITOP NOT K S|BITOP ONE K S S|DEL K K|\
    UNLINK K|EXPIRE K T|PEXPIRE K P|EXPIRE K T GT|EXPIREAT K A|EXPIRE K -1|PERSIST K|RENAME M K|RENAMENX M K|COPY S K|\
    COPY S K DB D REPLACE|MOVE K D|RESTORE K P S REPLACE|RESTORE K 0 S|RPUSH K N|SADD K N|HSET K f V|ZADD K N V|\
    XADD K * f V|GEOADD K 1 1 a|SORT S STORE K|SUNIONSTORE K S|SINTERSTORE K S S|SDIFFSTORE K S|ZUNIONSTORE K 1 S|\
    ZRANGESTORE K S 0 -1|GEORADIUS S 1 1 9 km STORE K|GEORADIUSBYMEMBER S a 9 km STOREDIST K|\
    GEOSEARCHSTORE K S FROMLONLAT 1 1 BYRADIUS 9 km|MULTI ; INCR K ; RPUSH K V ; APPEND K V ; EXEC|\
    EVAL redis.call('incr',KEYS[1]) 1 K|PUBLISH news V";
/// More of them, each with the commands that give it something to do. `O` is another key, the same throughout.
const OF_TYPES: &str = "RPUSH K N V N ; LMOVE K O LEFT RIGHT ; BRPOPLPUSH K O 0.01 ; LINSERT K BEFORE N V ; LSET K 0 V|\
    LPUSH K N N N N V ; LMPOP 2 K O LEFT ; LREM K 1 N ; SORT K DESC STORE O ; LTRIM K 0 N ; BLPOP K 0.01|\
    SADD K N N V V ; SMOVE K O N ; SPOP K ; SUNIONSTORE O O K ; SPOP K N|\
    HSET K f N g V ; HEXPIRE K T FIELDS 1 f ; HINCRBYFLOAT K f 0.5 ; HINCRBY K n N ; HGETDEL K FIELDS 1 g ; COPY K O|\
    HSETEX K FNX EX T FIELDS 1 f V ; COPY K O ; HGETEX O PERSIST FIELDS 1 f ; HGETEX K PX P FIELDS 1 f ; HSETNX K g V|\
    ZADD K N a N b N c N d ; ZINCRBY K 0.1 a ; \
    ZMPOP 1 K MAX ; ZINTERSTORE O 2 K K WEIGHTS N 2 ; ZREMRANGEBYSCORE K 0 N|\
    XADD K * f V ; XADD K * g V ; XGROUP CREATE K g 0 ; XREADGROUP GROUP g V STREAMS K > ; \
    XAUTOCLAIM K g V 0 0 COUNT 1|\
    XGROUP CREATE K g 0 MKSTREAM ; XADD K MAXLEN ~ N LIMIT 9 7 f V ; XREADGROUP GROUP g a STREAMS K > ; XACK K g 7|\
    PFADD K N V ; PFMERGE O K";
/// `L` is a value above `max_value`, `H` half of one.
const RISKY: &str = "SET K L|MSET K L K V|APPEND K H|APPEND K H ; APPEND K H ; APPEND K V|SETRANGE K 5000 V|\
    SETBIT K 50000 1|BITFIELD K SET u8 #5000 1|RPUSH K L|SORT S BY e* STORE K|LPOP K|SPOP K|HDEL K f|ZPOPMIN K|\
    LMOVE M K LEFT LEFT|HSET K f V ; HEXPIRE K T FIELDS 1 f|ARSET K N V N 1.5|ARINSERT K V|VADD K VALUES 2 1 N V|\
    SELECT 17 ; SET K V ; MOVE K D ; COPY S K DB D REPLACE ; SELECT D|\
    DEBUG LUA-ALWAYS-REPLICATE-COMMANDS 0 ; EVAL redis.call('append',KEYS[1],'x') 1 K ; \
    DEBUG LUA-ALWAYS-REPLICATE-COMMANDS 1";
const DATABASES: [&str; 4] = ["0", "1", "15", "16"];
const KEYS: usize = 6;

struct History(u64);

impl History {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn one_of<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.below(all.len())]
    }

    fn run(&mut self, primary: &mut Client, steps: usize) {
        let [exact, risky, of_types] = [EXACT, RISKY, OF_TYPES].map(|all| all.split('|').collect::<Vec<_>>());
        for _ in 0..steps {
            let typed = format!("DEL K O ; {}", self.one_of(&of_types));
            let (line, family) = match self.below(200) {
                0 => ("FLUSHDB", "e"),
                1 => ("SELECT 16 ; SET K V ; FLUSHDB ; SELECT D", "e"),
                2..10 => ("SELECT D", "e"),
                10..40 => (self.one_of(&risky), "r"),
                40..55 => (&typed[..], "e"),
                _ => (self.one_of(&exact), self.one_of(&["e", "r"])),
            };
            // Within a line of several commands it is one key.
            let same = line.contains(';').then(|| self.below(KEYS));
            for command in line.split(" ; ") {
                let word = |word| self.word(word, command, family, same).into_bytes();
                let mut words: Vec<Vec<u8>> = command.split(' ').map(word).collect();
                if words[0] == b"RESTORE" {
                    let Reply::Bulk(payload) = primary.call(&[&b"DUMP"[..], &words[3]]) else { continue };
                    words[3] = payload;
                }
                primary.call(&words);
            }
        }
    }

    fn word(&mut self, word: &str, command: &str, family: &str, same: Option<usize>) -> String {
        // Expiries are far apart, so that the delay of a relative one does not matter.
        let seconds = 10_000 * (1 + self.below(9));
        match word {
            "K" => format!("{family}{}", same.unwrap_or_else(|| self.below(KEYS))),
            "O" => format!("{family}{}", (same.unwrap_or(0) + 1) % KEYS),
            "M" => format!("{family}{}", self.below(KEYS)),
            "S" => format!("{}{}", self.one_of(&["e", family]), self.below(KEYS)),
            "V" => self.one_of(&["a", "bc", "\r\n", ""]).to_owned(),
            "N" => self.below(4).to_string(),
            "D" => self.one_of(&DATABASES[..if command.starts_with("SELECT") { 3 } else { 4 }]).to_owned(),
            "T" => seconds.to_string(),
            "P" => (1000 * seconds).to_string(),
            "A" => (4_000_000_000 + seconds).to_string(),
            "L" => "l".repeat(5000),
            "H" => "h".repeat(2500),
            word => word.to_owned(),
        }
    }
}

/// Compares all keys. Returns how many keys agree, and how many are absent.
fn compare(real: &mut Client, node: &mut Client, when: &str) -> [usize; 2] {
    let [mut equal, mut absent] = [0, 0];
    for database in &DATABASES[..3] {
        assert_eq!([real.call(&["SELECT", database]), node.call(&["SELECT", database])], [Reply::ok(), Reply::ok()]);
        for key in (0..KEYS).flat_map(|nth| [format!("e{nth}"), format!("r{nth}")]) {
            let about = format!("{key} of database {database}, {when}");
            let (there, here) = (content(real, &key), content(node, &key));
            if here.len() == 1 && (there == here || key.starts_with('r')) {
                absent += usize::from(there != here);
                continue;
            }
            assert!(
                here == there && !matches!(&here[1], Reply::Bulk(value) if value.len() > 4096),
                "{about}: {here:?}, not {there:?}"
            );
            equal += 1;
            // Redis 6 cannot tell the moment.
            let (name, delay) =
                if real.call(&["PEXPIRETIME", &key]).is_error() { ("TTL", 300) } else { ("PEXPIRETIME", 0) };
            let [here, there] = [&mut *node, &mut *real].map(|server| server.call(&[name, &key]).integer());
            assert!(here.abs_diff(there) <= delay, "{name} of {about}: {here}, not {there}");
        }
    }
    [equal, absent]
}

fn is_idle(primary: &mut Client) -> Option<()> {
    let said = text(ask(primary, "INFO persistence").bytes());
    (said.contains("aof_rewrite_in_progress:0") && said.contains("aof_rewrite_scheduled:0")).then_some(())
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_has_the_keys_of_a_real_replica() {
    let seed = std::env::var("GRIDKV_TEST_SEED").map_or(1, |seed| seed.parse().expect("a seed is a number"));
    let flags = ["--databases", "18", "--repl-diskless-sync-delay", "0", "--appendonly", "yes", "--appendfsync", "no"];
    let (server, beside) = (RedisServer::start(&flags), RedisServer::start(&flags[..4]));
    let [node, importer] = [(); 2].map(|()| Node::start(&["--cores", "2", "--max-value", "4kb"]));
    let [mut primary, mut replica, mut follower] = [server.connect(), beside.connect(), node.connect()];
    let (mut history, mut found) = (History(seed), Vec::new());
    history.run(&mut primary, 500);
    for client in [&mut replica, &mut follower] {
        assert_eq!(ask(client, &format!("REPLICAOF 127.0.0.1 {}", server.address.port())), Reply::ok());
    }
    let dir = text(ask(&mut primary, "CONFIG GET dir").elements()[1].bytes());
    let old_file = Path::new(&dir).join("appendonly.aof");
    for round in 0..120 {
        until_level(&mut primary, &mut replica);
        until_level(&mut primary, &mut follower);
        found.push(compare(&mut replica, &mut follower, &format!("round {round} of seed {seed}")));
        if round % 30 == 29 {
            until("the files are rewritten", || is_idle(&mut primary));
            ask(&mut importer.connect(), "FLUSHALL");
            let output = import(if old_file.exists() { &old_file } else { Path::new(&dir) }, &importer);
            assert!(output.status.success(), "{}", text(&output.stderr));
            compare(&mut replica, &mut importer.connect(), &format!("imported in round {round} of seed {seed}"));
            let preamble = if round == 59 { "no" } else { "yes" };
            assert_eq!(primary.call(&["CONFIG", "SET", "aof-use-rdb-preamble", preamble]), Reply::ok());
            ask(&mut primary, "BGREWRITEAOF");
        }
        if round == 110 {
            assert_eq!(ask(&mut primary, "SWAPDB 0 15"), Reply::ok());
        }
        history.run(&mut primary, 40);
    }
    let [equal, absent] = [0, 1].map(|nth| found.iter().map(|counts| counts[nth]).sum::<usize>());
    println!("{equal} keys agreed, {absent} were left out");
    assert!(absent > 0 && equal > 3 * absent, "{equal} agree, {absent} are absent");
    assert_ne!(info(&mut follower, "slave_left_out").unwrap(), "0");
}
