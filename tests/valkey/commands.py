"""Random commands, drawn from templates. Nothing here sees a reply, so a seed always gives the same commands.

In a template, `(a|b)` is one of the two, `[a|b]` one or none, and a word in lower case is a value: see `Round.value`.
Left out are the differences that docs/COMMANDS.md lists, and replies that depend on the clock.
"""

import random
import re

KEYS = ["{t}a", "{t}b", "{t}c"]
# Around the counts at which either server changes a representation, or a node works in slices.
SIZES = [0, 1, 3, 8, 8, 20, 20, 64, 127, 129, 511, 513, 1023, 1100]
# With those counts, on both sides of 8000 bytes. The elements of width 0 are integers.
WIDTHS = [0, 0, 4, 14, 60, 70, 390]
BAD = ["", "x", "1.5", "nan", "(", "1 ", "99999999999999999999"]

FILL = {
    "hash": ("HSET", "next value"),
    "list": ("RPUSH", "member"),
    "set": ("SADD", "next"),
    "zset": ("ZADD", "score next"),
    "lex": ("ZADD", "0 next"),
    "geo": ("GEOADD", "lon lat next"),
    "hyperloglog": ("PFADD", "next"),
    "stream": ("XADD", "newid F member"),
}
READ_WHOLE = {
    "hash": "HGETALL key",
    "list": "LRANGE key 0 -1",
    "set": "SMEMBERS key",
    "zset": "ZRANGE key 0 -1 WITHSCORES",
    "stream": "XINFO STREAM key FULL COUNT 0",
    "string": "STRLEN key",
    "none": "EXISTS key",
}
FIELDS = "FIELDS (1 member|2 member member|3 member member member|count member)"
SOURCES = "(1 key|2 key key|2 key key|3 key key key|2 key {t}set)"
LIMIT = "[LIMIT offset count]"
SORT = f"SORT key {LIMIT} [ASC|DESC] [ALPHA] [GET #] [GET {{t}}w*] [STORE {{t}}sorted]"
NEAR = "[ASC|DESC|COUNT count|COUNT count DESC]"
WITH = "[WITHCOORD] [WITHDIST] [WITHHASH]"
AREA = "(FROMMEMBER member|FROMLONLAT lon lat) (BYRADIUS length|BYBOX length length) (KM|KM|MI|M|FT)"
GENERIC = """(TYPE|EXISTS|TOUCH|PERSIST|PEXPIRETIME|STRLEN|DEL|UNLINK) key; (RENAME|RENAMENX) own own
    COPY own own [REPLACE]; EXPIREAT own seconds [NX|XX|GT|LT]; (HLEN|LLEN|SCARD|ZCARD|XLEN) key
    (GET|GETDEL|GETEX|INCR|BITCOUNT|MGET|PFCOUNT) {t}set; (APPEND|GETSET|SETNX|GETBIT|INCRBYFLOAT) {t}set 1
    (GETRANGE|SETRANGE|SETBIT|BITPOS) {t}set 1 1; SET {t}set V (GET|NX); MOVE own 1; DBSIZE"""
TEMPLATES = {
    "hash": f"""(HSET|HMSET) key member value [member value]; HSETNX key member value; (HGET|HEXISTS|HSTRLEN) key member
        (HDEL|HMGET) key member [member]; (HGETALL|HKEYS|HVALS|HLEN) key; HINCRBY key member index
        HINCRBYFLOAT key member (0.5|-2.25|1E2|INF); HRANDFIELD key [index [WITHVALUES]]
        HSCAN key 0 [MATCH *1*] [COUNT count] [NOVALUES]; (HGETDEL|HPERSIST|HEXPIRETIME|HPEXPIRETIME) key {FIELDS}
        (HEXPIREAT key seconds|HPEXPIREAT key millis) [NX|XX|GT|LT] {FIELDS}; (HEXPIRE|HPEXPIRE) key (0|-1) {FIELDS}
        (HTTL|HPTTL) key {FIELDS}; HGETEX key [EXAT seconds|PXAT millis|PERSIST] {FIELDS}
        HSETEX key [FNX|FXX] [EXAT seconds|PXAT millis|KEEPTTL] FIELDS (1|2 member value) member value""",
    "list": f"""(LPUSH|RPUSH|LPUSHX|RPUSHX) key value [member]; (LPOP|RPOP) key [count]; LINDEX key index
        LSET key index value; LINSERT key (BEFORE|AFTER) member value; LRANGE key index index; LREM key index member
        LTRIM key (index index|1 -2|offset -1); LPOS key member [RANK index] [COUNT count] [MAXLEN count]; {SORT}
        RPOPLPUSH key key; LMOVE key key (LEFT|RIGHT) (LEFT|RIGHT); LMPOP {SOURCES} (LEFT|RIGHT) [COUNT count]
        SORT_RO own BY (NOSORT|{{t}}w*) {LIMIT} [DESC]""",
    "set": f"""(SADD|SREM|SMISMEMBER) key member [value]; SADD key next; SISMEMBER key member; SMEMBERS key
        SPOP key [count]; SRANDMEMBER key [index]; SMOVE key key member; (SUNION|SINTER|SDIFF) key [key] [key]
        (SUNIONSTORE|SINTERSTORE|SDIFFSTORE) own key key [key]; SINTERCARD {SOURCES} [LIMIT count]
        SSCAN key 0 [MATCH *1*] [COUNT count]; {SORT}""",
    "zset": f"""ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score value]; ZADD key score next
        ZINCRBY key score member; (ZREM|ZMSCORE) key member [member]; ZSCORE key member; {SORT}
        (ZRANK|ZREVRANK) key member [WITHSCORE]; (ZCOUNT|ZREMRANGEBYSCORE) key bound bound
        (ZRANGE|ZREVRANGE) key index index [WITHSCORES]; ZREMRANGEBYRANK key index index
        (ZRANGEBYSCORE|ZREVRANGEBYSCORE) key bound bound {LIMIT} [WITHSCORES]; (ZPOPMIN|ZPOPMAX) key [count]
        (ZRANGE|ZRANGESTORE own) key (index index|bound bound BYSCORE {LIMIT}) [REV]
        ZMPOP {SOURCES} (MIN|MAX) [COUNT count]; ZRANDMEMBER key [index [WITHSCORES]]
        (ZUNION|ZINTER) 2 key key [WEIGHTS offset offset] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]
        (ZUNIONSTORE|ZINTERSTORE) own {SOURCES} AGGREGATE (MIN|MAX); (ZDIFF|ZDIFFSTORE own) {SOURCES} [WITHSCORES]
        ZINTERCARD {SOURCES} [LIMIT count]; ZSCAN key 0 [MATCH *1*] [COUNT count] [NOSCORES]""",
    "lex": f"""(ZLEXCOUNT|ZREMRANGEBYLEX) key lex lex; (ZRANGEBYLEX|ZREVRANGEBYLEX) key lex lex {LIMIT}
        (ZRANGE|ZRANGESTORE own) key lex lex BYLEX [REV] {LIMIT}; ZREM key member""",
    "geo": f"""GEOADD key [NX|XX] [CH] lon lat member; (GEOPOS|GEOHASH) key member [member]
        GEODIST key member member [KM|MI|FT]; GEOSEARCH key {AREA} {NEAR} {WITH}; GEOSEARCHSTORE own key {AREA} {NEAR}
        (GEORADIUS|GEORADIUS_RO) key lon lat length KM {NEAR} ({WITH}|STORE own)
        (GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO) key member length KM {NEAR} {WITH}
        GEOSEARCH key BYPOLYGON (3|4 corner corner) {"corner " * 6} {NEAR} {WITH}""",
    "hyperloglog": "PFADD key [value] [next]; PFCOUNT key [key]; PFMERGE key [key] [key]",
    "stream": """XADD key [NOMKSTREAM] [MAXLEN count|MINID id] newid F value [G value]; XADD key newid F value
        XDEL key id [id]; XTRIM key (MAXLEN [=] count|MINID id); (XRANGE|XREVRANGE) key id id [COUNT count]
        XREAD [COUNT count] STREAMS (key id|key key id id); XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]
        XGROUP CREATE key group (0|id) [MKSTREAM]; XGROUP SETID key group id [ENTRIESREAD count]; XGROUP DESTROY key H
        XGROUP (CREATECONSUMER|DELCONSUMER) key group (A|B); XACK key group id [id]
        XREADGROUP GROUP group (A|B) [COUNT count] [NOACK] STREAMS key (>|id); XREADGROUP GROUP G A STREAMS key >
        XPENDING key group [id id count [A|B]]; XAUTOCLAIM key group (A|B) 0 id [COUNT count] [JUSTID]
        XCLAIM key group (A|B) 0 id [id] [FORCE] [JUSTID] [RETRYCOUNT count] [LASTID id]
        XINFO (GROUPS key|CONSUMERS key group|STREAM key [FULL [COUNT count]])""",
}
INNERMOST = re.compile(r"[(\[]([^()\[\]]*)[)\]]")


class Round:
    """A few keys of one kind and size, and commands on them."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        turn, kind = divmod(seed, len(FILL))
        self.kind = list(FILL)[kind]
        self.size = SIZES[turn % len(SIZES)]
        self.protocol = 2 + (turn + turn // len(SIZES)) % 2
        self.width = self.random.choice(WIDTHS)
        self.degrees = self.random.choice([0.1, 5, 85])
        self.made = 0

    def element(self, number: int) -> str:
        return f"e{number}".ljust(self.width, "_") if self.width else str(number)

    def value(self, word: str) -> str:
        pick, between = self.random.choice, self.random.randint
        near = between(0, pick([3, max(self.size, self.made) + 2]))
        match word:
            case "own":
                return pick(KEYS)
            case "key":
                return pick(KEYS[:2] * 10 + KEYS[2:] * 3 + ["{t}string"])
            case "next" | "newid":
                self.made += 1
                return self.element(self.made) if word == "next" else f"{self.made}{pick(['', '-1', '-*'])}"
            case "member":
                return self.element(near)
            case "value":
                if between(0, 60) == 0:
                    return pick(["", "\0\r\n\xff", "007", "v" * 8100])
                return pick([self.element(near), str(near - 2)])
            case "offset":
                return str(near)
            case "count":
                return str(pick([near, near, 1, 2, 10, near - 2]))
            case "index":
                return str(pick([near, -near]))
            case "score":
                return pick(["inf", "-inf", "1e300"]) if between(0, 30) == 0 else str((near - 2) / pick([1, 4, 10]))
            case "bound":
                return pick(["", "("]) + pick(["-inf", "+inf", *[self.value("score")] * 4])
            case "lex":
                return pick(["-", "+", *[pick("[(") + self.element(near)] * 4])
            case "id":
                return pick(["-", "+", "$", f"({near}", *[str(near), f"{near}-1"] * 6])
            case "group":
                return pick("GGGGH")
            case "seconds" | "millis":
                return str(pick([1, *range(9_000_000_000, 9_000_000_008)]) * (1000 if word == "millis" else 1))
            case "lon" | "lat":
                return f"{self.random.uniform(-1, 1) * self.degrees * (2.1 if word == 'lon' else 1):.6f}"
            case "corner":
                # Valkey misses points of a polygon that spans much of the earth.
                return f"{self.random.uniform(-1, 1) * min(self.degrees, 30):.6f}"
            case "length":
                return f"{self.random.uniform(0, 100) * self.degrees:.3f}"
        return word

    def expand(self, template: str) -> list[str]:
        while found := INNERMOST.search(template):
            is_left_out = found[0][0] == "[" and self.random.random() < 0.5
            chosen = "" if is_left_out else self.random.choice(found[1].split("|"))
            template = template[: found.start()] + chosen + template[found.end() :]
        return [self.value(word) for word in template.split()]

    def setup(self) -> list[list[str]]:
        lines = ["FLUSHALL", "MSET {t}string V {t}w1 7 {t}w2 -3", "SADD {t}set member member"]
        commands = [self.expand(line) for line in lines]
        name, element = FILL[self.kind]
        for key, size in [(KEYS[1], self.size // 2), (KEYS[0], self.size)]:
            self.made = 0
            elements = [self.expand(element) for _ in range(size)]
            if self.kind == "stream":
                commands += [[name, key, *words] for words in elements] + [["XGROUP", "CREATE", key, "G", "0"]]
            else:
                commands.append([name, key, *(word for words in elements for word in words)])
        return commands + [["COPY", key, key + "-full"] for key in KEYS[:2]]

    def command(self) -> list[str]:
        templates = GENERIC if self.random.random() < 0.1 else TEMPLATES[self.kind]
        words = self.expand(self.random.choice(re.split("[;\n]", templates)))
        # A bad word must not take the place of a key: it would be in another shard.
        first = 1 + max(place for place, word in enumerate(words) if place == 0 or "{t}" in word)
        if first < len(words) and "STREAMS" not in words and self.random.random() < 0.12:
            place, bad = self.random.randrange(first, len(words)), self.random.choice(BAD)
            return self.random.choice([words[:place], [*words, bad], [*words[:place], bad, *words[place + 1 :]]])
        return words
