"""Compares the keyspace events of every writing command with those of Redis 8, and the class of each event.

Each case runs on the keys of SETUP. A writing command without a case fails the run.
"""

import argparse
import sys

from run import Client, server

SETUP = """FLUSHALL; SET s 1; SET e keepttl EX 1000; HSET h a 1 b 2; HEXPIRE h 1000 FIELDS 1 b; RPUSH l a b; RPUSH l1 a
    SADD t a b; SADD t1 a; ZADD z 1 a 2 b; ZADD z1 1 a; GEOADD g 1 1 a; PFADD p a; XADD x 1 f v; XADD x 2 f v
    XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x >"""
# `n` is a missing key.
CASES = """SET n v; SET e v; SET s v NX; SET s v EX 9; SET e v KEEPTTL; SET e v IFEQ keepttl EX 9; SET s v PXAT 1
    SET h v; SETNX n v; SETNX s v; SETEX s 9 v; PSETEX n 9000 v; GETSET e v; GETDEL s; GETDEL n; GETEX s; GETEX s EX 9
    GETEX e PERSIST; GETEX s PERSIST; GETEX s PXAT 1; MSET s 1 n 2; MSETNX n 1 m 2; MSETEX 1 n 2 EX 9
    MSETEX 1 e 1 KEEPTTL; DELEX s IFEQ 1; DELEX s IFEQ 2; APPEND e v; APPEND n v; SETRANGE e 1 v; INCR s; DECR n
    INCRBY s 2; DECRBY s 2; INCRBYFLOAT s 1.5; INCREX n; INCREX s EX 9; INCREX s BYFLOAT 1.5; INCREX s UBOUND 1
    SET s 1 EX 9 & INCREX s PERSIST; SET s 1 EX 9 & INCREX s EX 99 ENX; INCREX s PERSIST; INCREX s PXAT 1
    SETBIT s 0 1; SETBIT s 0 0; BITOP NOT n s; BITOP NOT s n; BITFIELD s SET u8 0 1 SET u8 9000 1; BITFIELD s GET u8 0
    PFADD p b; PFADD p a; PFMERGE n p; PFDEBUG TODENSE p
    DEL s n h; UNLINK l; RENAME s n; RENAME h l; RENAME s s; RENAMENX e n; RENAMENX s e; COPY h n; COPY s e REPLACE
    MOVE h 1; RESTORE n 0 dump; RESTORE h 9000 dump REPLACE; RESTORE s 1 dump REPLACE ABSTTL; RESTORE-ASKING n 0 dump
    EXPIRE h 9; EXPIRE h -1; EXPIRE e 9 NX; PEXPIRE s 9000; EXPIREAT s 9999999999; PEXPIREAT s 1; PERSIST e; PERSIST s
    SORT l ALPHA STORE n; SORT n STORE l; SORT l ALPHA; FLUSHDB; FLUSHALL; SWAPDB 0 1
    HSET h a 1; HSET n a 1; HMSET h c 1; HSETNX h c 1; HSETNX h a 1; HDEL h a; HDEL h a b; HDEL h c; HINCRBY h a 1
    HINCRBYFLOAT h a 1.5; HEXPIRE h 9 FIELDS 1 a; HEXPIRE h 0 FIELDS 1 a; HPEXPIRE h 9000 FIELDS 1 c
    HPEXPIRE h 9000 FIELDS 1 a; HEXPIREAT h 9999999999 FIELDS 1 a; HPEXPIREAT h 1 FIELDS 2 a b; HPERSIST h FIELDS 1 b
    HGETDEL h FIELDS 2 a b; HGETEX h EX 9 FIELDS 1 a; HGETEX h PERSIST FIELDS 1 b; HGETEX h PXAT 1 FIELDS 1 a
    HGETEX h FIELDS 1 a; HSETEX h FIELDS 1 ex 1; HSETEX n EX 9 FIELDS 1 a 1; HSETEX h KEEPTTL FIELDS 1 b 1
    HSETEX h PXAT 1 FIELDS 1 a 1; HSETEX h PXAT 1 FIELDS 2 a 1 b 1
    LPUSH n a; RPUSH l a; LPUSHX l a; RPUSHX l a; RPUSHX n a; LPOP l; RPOP l 2; LMPOP 2 n l LEFT; LMPOP 1 l1 RIGHT
    LMOVE l n LEFT RIGHT; LMOVE l1 l RIGHT LEFT; LMOVE l1 l1 LEFT LEFT; RPOPLPUSH l l1; LSET l 0 c; LTRIM l 1 1
    LTRIM l 5 6; LINSERT l BEFORE a c; LINSERT l BEFORE c c; LREM l1 0 a; BLPOP n l 1; BRPOP l1 1
    BLMPOP 1 1 l RIGHT COUNT 2; BLMOVE l l1 LEFT LEFT 1; BRPOPLPUSH l1 n 1
    SADD n a; SADD t a; SREM t a; SREM t1 a; SMOVE t n a; SMOVE t t1 b; SMOVE t1 t a; SPOP t; SPOP t 2
    SUNIONSTORE n t t1; SINTERSTORE s t t1; SINTERSTORE t n; SDIFFSTORE t t t1
    ZADD n 1 a; ZADD z 1 a; ZADD z XX INCR 1 a; ZADD z 1 incr; ZINCRBY z 1 a; ZREM z a b; ZRANGESTORE n z 0 0
    ZRANGESTORE z1 z 5 6; ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 0 9; ZREMRANGEBYLEX z1 - +; ZPOPMIN z; ZPOPMAX z1
    ZMPOP 2 n z MIN; ZMPOP 1 z1 MAX; BZPOPMIN n z 1; BZPOPMAX z1 1; BZMPOP 1 1 z MAX; ZUNIONSTORE n 2 z t
    ZINTERSTORE n 2 z z1; ZDIFFSTORE n 2 z z1; ZDIFFSTORE z 2 z1 z; GEOADD g 2 2 b; GEORADIUS g 1 1 9 km STORE n
    GEOSEARCHSTORE n g FROMMEMBER a BYRADIUS 9 km; GEORADIUS g 9 9 1 km STORE z; GEORADIUSBYMEMBER g a 9 km STOREDIST n
    XADD n 1 f v; XADD x MAXLEN 9 3 f v; XADD x MAXLEN 2 3 f v; XADD n MAXLEN 0 1 f v; XADD x DELREF MINID 2 3 f v
    XDEL x 1; XDEL x 3; XTRIM x MAXLEN 0; XTRIM x MAXLEN 9; XSETID x 9; XREADGROUP GROUP g c STREAMS x >
    XREADGROUP GROUP g d STREAMS x >; XACK x g 1; XCLAIM x g c 0 1; XCLAIM x g d 0 1; XAUTOCLAIM x g d 0 0
    XGROUP CREATE n g $ MKSTREAM; XGROUP SETID x g 0; XGROUP DESTROY x g; XGROUP CREATECONSUMER x g d
    XGROUP DELCONSUMER x g c; XDELEX x IDS 1 1; XDELEX x ACKED IDS 1 1; XACKDEL x g IDS 1 1
    XGROUP CREATE x o 0 & XACKDEL x g ACKED IDS 1 1; DELIFEQ s 1"""
# What Redis gets in the place of a command that it lacks, or whose events Valkey has in another order.
IN_REDIS = {"DELIFEQ s 1": "DELEX s IFEQ 1", "MSETEX 1 n 2 EX 9": "SET n 2 EX 9"}
OWN_COMMANDS = {"applyedits", "delprefix", "restorepart"}
# These change no key, or this Redis lacks their modules. The engine's tests have the events of those.
UNCOMPARED = ("function|", "ft.", "json.", "bf.")
# Each class has its own pattern of being in these choices.
CHOICES = ["An", "g$lt", "gsht", "$szt"]


def lines(text: str) -> list[str]:
    return [line.strip() for line in text.replace("\n", ";").split(";")]


def events_of(client: Client, case: str) -> dict[str, list[str]]:
    """The events of each key. Those of keys on different cores have no order."""
    found: dict[str, list[str]] = {}

    def call(*words: str) -> str:
        reply = client.call(*words)
        while reply.kind == ">":
            *_, channel, name = (client.read().text for _ in range(int(reply.text)))
            found.setdefault(channel, []).append(name)
            reply = client.read()
        if reply.kind == "-":
            sys.exit(f"{' '.join(words)}: {reply.text}")
        return reply.text

    def settle() -> None:
        # These keys are on both cores, and each event is of a class that is always chosen.
        marks = {f"__keyspace@0__:mark{number}" for number in range(4)}
        for mark in marks:
            call("XADD", mark.split(":")[1], "*", "f", "v")
        while not marks <= found.keys():
            call("PING")
        for mark in marks:
            while "xadd" not in found[mark]:
                call("PING")
            del found[mark]

    *before, command = case.split(" & ")
    for line in lines(SETUP) + before:
        call(*line.split())
    dump = call("DUMP", "s")
    settle()
    found.clear()
    call(*(dump if word == "dump" else word for word in command.split()))
    settle()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node", help="the program gridkv-node")
    parser.add_argument("redis", help="the program redis-server")
    parser.add_argument("--cores", default="2", help="cores of the node")
    given = parser.parse_args()
    alone = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none", "--cores", given.cores]
    alone += ["--backend", "memory"]
    with server(given.node, *alone) as node, server(given.redis, "--port", "0", "--save", "") as redis:
        tried = {"|".join(case.lower().split()[:words]) for case in lines(CASES) for words in (1, 2)}
        writing = {name for name in node.call("ACL", "CAT", "write").leaves() if not name.startswith(UNCOMPARED)}
        wrong = {name: "it has no case" for name in writing - tried - OWN_COMMANDS}
        for client in node, redis:
            client.call("HELLO", "3")
            for _ in range(int(client.call("PSUBSCRIBE", "*").text)):
                client.read()
        for choice in CHOICES:
            for client in node, redis:
                client.call("CONFIG", "SET", "notify-keyspace-events", f"K{choice}")
            for case in lines(CASES):
                ours, theirs = events_of(node, case), events_of(redis, IN_REDIS.get(case, case))
                if ours != theirs:
                    wrong.setdefault(case, f"with {choice} the node has {ours}, and Redis {theirs}")
    if wrong:
        sys.exit("\n".join(f"{case}: {why}" for case, why in wrong.items()))
    print(f"events: {len(lines(CASES))} cases agree")


if __name__ == "__main__":
    main()
