#!/usr/bin/env python3
"""Lets a released node write the small directories that the tests `stored_by_releases` open with every later one.

    record_stored.py RELEASE PROGRAM                  into tests/releases/stored/RELEASE
    record_stored.py RELEASE PROGRAM --first PROGRAM  also directories that the first release began

scripts/record-release runs it, with that release's gridkv-node, on Linux with two CPUs. Never record a release again:
its files are the promise. A recording is a folder with

    recording.json   its kind, the flags of its nodes, their directories and peer addresses, cursors of the feed,
                     the rules of `together` if they have changed, and whether it has functions, indexes and a catalog
    keys.tsv         what clients stored: database, key, expiry in Unix ms or 0, and the value as count and pattern

keys.tsv comes from the commands that were sent, and is compared with what the release itself answers. For a
collection it has the text of `Node.value`, as the release answered right after the last write.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timezone
from itertools import product
from pathlib import Path
from typing import Any
from urllib.parse import quote_from_bytes

STORED = Path(__file__).resolve().parent / "stored"
YEAR_2100 = 4_102_444_800_000
YEAR_9999 = 253_402_300_799_999
# Maps keep their nodes' addresses, so the test listens on these again: below the ports that the kernel gives away.
PEER_PORT = 17931
FACTS = ["notes", "collections", "rules", "joint-changes", "changed-rules"]

LIBRARY = "#!lua name=%s\nredis.register_function('%s', function(keys, words) return 'hello ' .. words[1] end)"

Word = bytes | str | int
# (database, key) -> (value, expiry)
Keys = dict[tuple[int, bytes], tuple[bytes, int]]


class MomentMissed(Exception):
    """The nodes were killed too early or too late for the state that a recording must have."""


def until(what: str, condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + 120
    while True:
        try:
            if condition():
                return
        except (OSError, RuntimeError):
            pass
        if time.monotonic() > deadline:
            raise SystemExit(f"still not so: {what}")
        time.sleep(0.05)


def now() -> int:
    return time.time_ns() // 1_000_000


def flat(reply: Any) -> list[bytes]:
    if isinstance(reply, list):
        return [word for part in reply for word in flat(part)]
    return [b"%d" % reply if isinstance(reply, int) else reply or b""]


class Node:
    """A process of a release, and one connection that notes in `keys` what it stores."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, directory: Path, keys: Keys) -> None:
        self.process, self.port, self.directory, self.keys, self.database = process, port, directory, keys, 0
        self.stream: Any = None

    def call(self, *words: Word) -> Any:
        self.send(*words)
        return self.reply()

    def send(self, *words: Word) -> None:
        if self.stream is None:
            self.stream = socket.create_connection(("127.0.0.1", self.port), timeout=60).makefile("rwb")
        parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.stream.write(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts))
        self.stream.flush()

    def reply(self) -> Any:
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if int(rest) < 0 else self.stream.read(int(rest) + 2)[:-2]
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        raise RuntimeError(line)

    def answers(self) -> bool:
        try:
            return self.call("GET", "any") is None
        except RuntimeError as refusal:
            return "NOAUTH" in str(refusal)

    def select(self, database: int) -> None:
        self.call("SELECT", database)
        self.database = database

    def set(self, key: bytes, value: bytes, expiry: int = 0) -> None:
        self.call("SET", key, value, *(("PXAT", expiry) if expiry else ()))
        self.keys[self.database, key] = (value, expiry)

    def delete(self, key: bytes) -> None:
        self.call("DEL", key)
        del self.keys[self.database, key]

    def expire(self, key: bytes, expiry: int) -> None:
        self.call(*(("PEXPIREAT", key, expiry) if expiry else ("PERSIST", key)))
        self.keys[self.database, key] = (self.keys[self.database, key][0], expiry)

    def set_range(self, key: bytes, at: int, part: bytes) -> None:
        self.call("SETRANGE", key, at, part)
        value, expiry = self.keys[self.database, key]
        self.keys[self.database, key] = (value[:at].ljust(at, b"\0") + part + value[at + len(part) :], expiry)

    def value(self, key: bytes) -> Any:
        """A string; or the type and all parts of a collection, with colons between them."""
        match kind := self.call("TYPE", key):
            case b"hash":
                fields = sorted(self.call("HKEYS", key))
                ask: list[Word] = ["FIELDS", len(fields), *fields]
                parts = [fields, self.call("HMGET", key, *fields), self.call("HPEXPIRETIME", key, *ask)]
            case b"set":
                parts = sorted(self.call("SMEMBERS", key))
            case b"list":
                parts = self.call("LRANGE", key, 0, -1)
            case b"zset":
                parts = self.call("ZRANGE", key, 0, -1, "WITHSCORES")
            case b"stream":
                parts = [self.call("XRANGE", key, "-", "+"), self.call("XPENDING", key, "group")]
            case b"ReJSON-RL":
                parts = [self.call("JSON.GET", key)]
            case b"MBbloom--":
                parts = [self.call("BF.CARD", key), self.call("BF.MEXISTS", key, "first", "later", "never")]
            case _:
                return self.call("GET", key)
        return b":".join([kind, *flat(parts)])

    def edit(self, command: str, key: bytes, *words: Word) -> None:
        """Writes to a collection."""
        self.call(command, key, *words)
        self.note(key)

    def note(self, key: bytes) -> None:
        self.keys[self.database, key] = (self.value(key), max(self.call("PEXPIRETIME", key), 0))

    def flush(self) -> None:
        self.call("FLUSHDB")
        for name in [name for name in self.keys if name[0] == self.database]:
            del self.keys[name]

    def together(self, *words: str) -> Any:
        return json.loads(self.call("CLUSTER", "GRIDKV", "TOGETHER", *words))

    def settled_rules(self) -> list[str]:
        """Waits for the end of a move. Returns each rule with its origin."""
        until("all keys have moved", lambda: self.together("PROGRESS")["moving"] is None)
        return [f"{rule['rule']} {rule['origin']}" for rule in self.together("LIST")["rules"]]

    def snapshot(self) -> None:
        replaced = list(self.directory.glob("data/*.log"))
        until("a snapshot begins", lambda: self.call("BGSAVE"))
        until("it has replaced the logs", lambda: not any(log.exists() for log in replaced))
        until("it is done", lambda: b"rdb_bgsave_in_progress:0" in self.call("INFO", "persistence"))

    def back_up(self, release: Release) -> tuple[Path, Keys]:
        release.run("admin", "--node", f"127.0.0.1:{self.port}", "backup", "recorded")
        return self.directory / "data/backups/recorded", dict(self.keys)

    def readable(self, databases: int) -> Keys:
        """The keys that the node finds, of those that were sent or that it lists."""
        found: Keys = {}
        for database in range(databases):
            self.call("SELECT", database)
            for key in self.call("KEYS", "*") + [key for of, key in self.keys if of == database]:
                value, expiry = self.value(key), self.call("PEXPIRETIME", key)
                if value is not None and expiry != -2:
                    found[database, key] = (value, max(expiry, 0))
        self.select(self.database)
        return found

    def verify(self, databases: int) -> None:
        def lasting(keys: Keys) -> Keys:
            return {name: entry for name, entry in keys.items() if not 0 < entry[1] < YEAR_2100}

        assert lasting(self.readable(databases)) == lasting(self.keys), "the release has other keys than it was sent"

    def is_whole(self, members: int) -> bool:
        status = json.loads(self.call("CLUSTER", "GRIDKV", "STATUS"))
        shards, alive = status["shards"], status["members"]["alive"]
        has_shards = all(member["shards"] > 0 for member in json.loads(self.call("CLUSTER", "GRIDKV", "MEMBERS")))
        return bool(alive == members and has_shards and not any(shards[s] for s in ("moving", "filling", "blocked")))

    def end(self, how: signal.Signals) -> None:
        self.process.send_signal(how)
        self.process.wait(120)


class Release:
    """A program, and where its recordings go."""

    def __init__(self, program: Path, to: Path) -> None:
        self.program, self.to = program.resolve(), to
        # The first release has one database, and none of the later kinds of files.
        self.is_first = b"tiered" not in self.run("--help")
        # With them came the replicated log, rules, joint writes, functions and the change feed.
        self.has_collections = b"--together" in self.run("--help")
        # With it came cluster version 8: rules that change, transactions over several shards, and the catalog.
        self.has_learning = b"--together-learning" in self.run("--help")
        # With them came cluster version 9, and learned rules with groups of their own.
        self.has_own_groups = b"--read-leases" in self.run("--help")
        # With it came cluster version 10, and the sequence of a cluster.
        self.has_sequence = b"--pipeline-order" in self.run("--help")
        # With them came documents, filters, indexes, the backup tool, and joint writes that name their members.
        self.has_further_databases = b"--databases" in self.run("--help")
        self.databases = 1 if self.is_first else 16

    def run(self, *words: str | Path) -> bytes:
        return subprocess.run([self.program, *words], check=True, stdout=subprocess.PIPE).stdout

    @contextmanager
    def node(self, directory: Path, flags: list[str], keys: Keys, cores: int = 1, peer: str = "none") -> Iterator[Node]:
        """With an empty `peer`, the node has the release's default."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        own = ["--listen", f"127.0.0.1:{port}", "--http", "none", "--cores", str(cores)]
        own += ["--peer-listen", peer] if peer else []
        command = [str(self.program), *own, "--dir", str(directory), "--log-level", "error", *flags]
        process = subprocess.Popen(command)
        try:
            node = Node(process, port, directory, keys)
            until("the node answers", lambda: process.poll() is not None or node.answers())
            assert process.poll() is None, "the node has ended"
            yield node
            if process.poll() is None:
                node.end(signal.SIGTERM)
        finally:
            process.kill()
            process.wait()

    def keep(self, name: str, about: dict[str, Any], directories: dict[str, Path], **tables: Keys) -> None:
        to = self.to / name
        to.mkdir(parents=True)
        for folder, directory in directories.items():
            shutil.copytree(
                directory, to / folder, ignore=shutil.ignore_patterns("LOCK", "backups", "history", "reserve")
            )
        (to / "recording.json").write_text(json.dumps(about) + "\n")
        for table, keys in tables.items():
            (to / f"{table}.tsv").write_text("".join(row(name, keys[name]) for name in sorted(keys)))


def kill_at_once(nodes: list[Node]) -> None:
    """Kills the nodes before any notices the end of another, and empties the list."""
    for how in (signal.SIGSTOP, signal.SIGKILL):
        for node in nodes:
            os.kill(node.process.pid, how)
    while nodes:
        nodes.pop().process.wait()


def row(name: tuple[int, bytes], entry: tuple[bytes, int]) -> str:
    value, expiry = entry
    period = (value + value).find(value, 1) if value else 1
    key, pattern = quote_from_bytes(name[1], ":{}"), quote_from_bytes(value[:period], ":{}")
    return f"{name[0]}\t{key}\t{expiry}\t{len(value) // period}\t{pattern}\n"


def write_round(node: Node, mark: bytes) -> None:
    """Causes every kind of record that a log has for a key."""
    for n in range(8):
        node.set(b"%s:%d" % (mark, n), b"value %d of %s" % (n, mark), YEAR_2100 + n if n % 2 else 0)
    node.set(b"", b"the empty key, " + mark)
    node.set(mark + b":empty", b"")
    node.set(mark + b"\0\r\n\xfe\xff \t", b"\0\xff\r\n" * 5)
    node.set(b"{tag}" + mark, "Gr\u00fc\u00dfe".encode(), YEAR_9999)
    node.set(mark * 100, mark * 200)
    node.set(mark + b":over", now().to_bytes(8, "big"), now() + 1500)
    node.delete(mark + b":0")
    node.expire(mark + b":1", 0)
    node.expire(mark + b":2", YEAR_9999)
    node.set_range(mark + b":3", 2, b"LU")
    node.set_range(mark + b":4", 30, b"behind a gap")


def write_over(node: Node, mark: bytes) -> None:
    """Changes keys that an earlier file has."""
    node.delete(mark + b":5")
    node.set(mark + b":6", b"written again")
    node.expire(mark + b":7", YEAR_2100 + 77)
    node.set_range(mark + b":3", 0, b"VA")


def write_databases(node: Node, mark: bytes) -> None:
    for database in (1, 7, 15, 0):
        node.select(database)
        for key in (b"same", b"\xff", b"\xff\x01same", b"\xff\x80"):
            node.set(key + mark, b"%d" % database + key, YEAR_2100 + database)
        node.delete(b"\xff\x80" + mark)


def write_collections(node: Node, mark: bytes, count: int) -> None:
    """One of each type with so many elements. Above 128 they have their large form."""
    numbers = range(count)
    node.edit("HSET", mark + b":hash", *(word for n in numbers for word in (n, n * n)))
    if count > 128:
        node.edit("HSET", mark + b":hash", "long", "." * 8000)
    node.edit("HPEXPIREAT", mark + b":hash", YEAR_2100, "FIELDS", 1, 1)
    node.edit("RPUSH", mark + b":list", b"", b"\0\xff", *numbers)
    node.edit("SADD", mark + b":set", b"word", *numbers)
    node.edit("ZADD", mark + b":zset", "-inf", b"least", *(word for n in numbers for word in (str(n / 4), n)))
    node.expire(mark + b":set", YEAR_9999)
    for n in numbers:
        node.call("XADD", mark + b":stream", f"{n + 1}-1", "f", n)
    node.call("XGROUP", "CREATE", mark + b":stream", "group", 0)
    node.call("XREADGROUP", "GROUP", "group", "ann", "COUNT", 2, "STREAMS", mark + b":stream", ">")
    node.note(mark + b":stream")


def edit_collections(node: Node, mark: bytes) -> None:
    """Causes every kind of edit, in collections that an earlier file has."""
    node.edit("HSET", mark + b":hash", 0, "again", "new", "field")
    node.edit("HDEL", mark + b":hash", 2)
    node.edit("LINSERT", mark + b":list", "BEFORE", 1, "inserted")
    node.edit("LTRIM", mark + b":list", 1, -2)
    node.edit("SREM", mark + b":set", 1)
    node.edit("ZINCRBY", mark + b":zset", "0.5", 1)
    node.edit("ZPOPMAX", mark + b":zset")
    node.edit("XACK", mark + b":stream", "group", "1-1")
    node.edit("XDEL", mark + b":stream", "3-1")
    node.expire(mark + b":list", YEAR_2100)


def write_strings(node: Node, mark: bytes) -> None:
    """A few keys: of no rule, of a prefix and of a database that `RULES` names."""
    for database, key in ((2, mark), (0, b"app:shop:" + mark), (0, mark)):
        node.select(database)
        node.set(key, b"value of " + key, YEAR_2100 * (database // 2))


def write_jointly(node: Node, mark: bytes) -> None:
    """One transaction with keys of both cores."""
    node.call("MULTI")
    for n in range(8):
        node.set(b"%s:joint:%d" % (mark, n), mark)
    node.call("EXEC")


def load_functions(node: Node) -> None:
    """The function `greet`, and the name of a deleted library."""
    for name in ("greet", "deleted"):
        node.call("FUNCTION", "LOAD", LIBRARY % (name, name))
    node.call("FUNCTION", "DELETE", "deleted")


def write_catalog(node: Node) -> None:
    """Users and settings: some in the file `catalog`, and later changes that only the map has."""
    for user in ("early", "deleted"):
        node.call("ACL", "SETUSER", user, "on", ">sesame", "~shop:*", "+@read")
    node.call("CONFIG", "SET", "slowlog-max-len", 77)
    # The map keeps 16 KiB of changes, and then the file gets their result.
    for n in range(18):
        if (node.directory / "catalog").exists():
            break
        node.call("ACL", "SETUSER", "deleted", "resetkeys", f"~{n:01000}")
    until("the catalog is saved", (node.directory / "catalog").exists)
    node.call("ACL", "DELUSER", "deleted")
    node.call("ACL", "SETUSER", "late", "on", ">sesame", "~shop:*", "+@read")
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 7777)


def write_documents(node: Node, mark: bytes) -> None:
    node.edit("JSON.SET", mark + b":json", "$", '{"name":"Gr\u00fc\u00dfe","stock":[1,2.5,null],"deep":{"is":true}}')
    node.edit("JSON.SET", mark + b":long-json", "$", json.dumps({f"field {n}": "." * 40 for n in range(130)}))
    node.call("BF.RESERVE", mark + b":bloom", "0.01", 4)
    node.edit("BF.ADD", mark + b":bloom", "first")


def edit_documents(node: Node, mark: bytes) -> None:
    """Replaces parts of elements that an earlier file has, and lets the filter grow."""
    node.edit("JSON.ARRAPPEND", mark + b":json", "$.stock", '"more"')
    node.edit("JSON.DEL", mark + b":json", "$.deep")
    node.edit("JSON.SET", mark + b":long-json", '$["field 70"]', "70")
    node.edit("BF.MADD", mark + b":bloom", "later", *range(8))
    node.expire(mark + b":json", YEAR_2100)


def write_indexes(node: Node) -> None:
    """The index `shop` with the alias `current` and one hit, an index of documents, and one that is dropped."""
    schema: list[Word] = ["name", "TEXT", "tags", "TAG", "price", "NUMERIC", "SORTABLE", "at", "GEO"]
    schema += ["like", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 2, "DISTANCE_METRIC", "L2"]
    for name in ("shop", "dropped"):
        node.call("FT.CREATE", name, "ON", "HASH", "PREFIX", 1, "item:", "SCHEMA", *schema)
    node.call("FT.CREATE", "notes", "ON", "JSON", "PREFIX", 1, "note:", "SCHEMA", "$.text", "AS", "text", "TEXT")
    node.call("FT.ALIASADD", "current", "shop")
    node.call("FT.DROPINDEX", "dropped")
    node.edit("HSET", b"item:1", "name", "hiking boots", "tags", "outdoor", "price", 90)
    node.edit("HSET", b"item:2", "name", "hiking map", "tags", "paper", "price", 9)


def assert_format(directory: Path, number: int) -> None:
    """Up to 2048 a format is one more than a set of bits. A later layout names the facts of the lowest five."""
    layout = dict(re.findall(r"^(\w+) = ?(.*)$", (directory / "data/layout").read_text(), re.MULTILINE))
    facts = {fact for bit, fact in enumerate(FACTS) if (number - 1) >> bit & 1}
    has_it = set(layout["has"].split()) == facts if "has" in layout else layout["format"] == str(number)
    assert has_it, f"{directory} has the layout {layout}"


def record_default(release: Release, work: Path, name: str, flags: list[str]) -> None:
    """A node that was told little more than its directory. It has a peer port, and is a cluster of one.

    With a password, only its map has the users and settings. recording.json says what the release shows after a start.
    """
    directory, has_password = work / name, name.endswith("password")
    keys: Keys = {}
    about: dict[str, Any] = {"kind": "default", "flags": flags, "catalog": not has_password}
    with release.node(directory, flags, keys, peer="") as node:
        write_round(node, b"a")
        write_collections(node, b"a", 4)
        load_functions(node)
        write_indexes(node)
        if has_password:
            about["settings"] = {"maxmemory-policy": "allkeys-lru", "server-mode": "standalone"}
            node.call("CONFIG", "SET", *(word for pair in about["settings"].items() for word in pair))
            node.call("ACL", "SETUSER", "late", "on", ">sesame", "~shop:*", "+@read")
            node.call("CONFIG", "SET", "requirepass", about.setdefault("password", "open"))
        else:
            write_catalog(node)
        if flags:
            node.snapshot()
            edit_collections(node, b"a")
        node.verify(release.databases)
        node.end(signal.SIGTERM if has_password == bool(flags) else signal.SIGKILL)
    if not flags:
        keys.clear()
    with release.node(Path(shutil.copytree(directory, work / f"{name}-again")), flags, keys, peer="") as node:
        if has_password:
            node.call("AUTH", about["password"])
        about["functions"], about["indexes"] = bool(node.call("FUNCTION", "LIST")), bool(node.call("FT._LIST"))
        about["is_redis_cluster"] = b"cluster_enabled:1" in node.call("INFO", "cluster")
        node.verify(release.databases)
    release.keep(name, about, {"dir": directory}, keys=keys)


def record_documents(release: Release, work: Path) -> None:
    """Documents, filters and indexes: in a directory, in its backup, and in two backups of the backup tool."""
    directory, place, flags = work / "documents", work / "place", ["--backend", "file", "--shards", "32"]
    keys: Keys = {}
    with release.node(directory, flags, keys, peer=f"127.0.0.1:{PEER_PORT}") as node:
        write_round(node, b"a")
        write_databases(node, b"a")
        write_collections(node, b"a", 130)
        write_documents(node, b"a")
        load_functions(node)
        write_indexes(node)
        write_catalog(node)
        node.snapshot()
        release.run("backup", "--to", place, "--node", f"127.0.0.1:{node.port}")
        write_over(node, b"a")
        edit_collections(node, b"a")
        edit_documents(node, b"a")
        write_documents(node, b"b")
        release.run("backup", "--to", place, "--node", f"127.0.0.1:{node.port}")
        backup, _ = node.back_up(release)
        node.verify(release.databases)
        node.end(signal.SIGKILL)
    about = {"flags": flags, "functions": True, "indexes": True, "catalog": True}
    release.keep("documents", {"kind": "node", **about, "catalog": False}, {"dir": directory}, keys=keys)
    release.keep("documents-backup", {"kind": "backup", **about, "catalog": False}, {"dir": backup}, keys=keys)
    release.keep("place", {"kind": "place", **about}, {}, keys=keys)
    # Its folder `backups` is no leftover.
    shutil.copytree(place, release.to / "place/dir")


def record_file(release: Release, work: Path) -> None:
    """Snapshots and logs of two cores, and the log of one core that was killed."""
    directory, flags = work / "file", ["--backend", "file"]
    keys: Keys = {}
    with release.node(directory, flags, keys, cores=2) as node:
        write_round(node, b"a")
        if not release.is_first:
            write_databases(node, b"a")
        node.snapshot()
        write_over(node, b"a")
        write_round(node, b"b")
    with release.node(directory, flags, keys) as node:
        write_over(node, b"b")
        backup = None if release.is_first else node.back_up(release)
        write_round(node, b"c")
        if not release.is_first:
            write_databases(node, b"c")
            node.select(7)
            node.flush()
        node.verify(release.databases)
        node.end(signal.SIGKILL)
    release.keep("file", {"kind": "node", "flags": flags}, {"dir": directory}, keys=keys)
    if backup:
        release.keep("file-backup", {"kind": "backup", "flags": flags}, {"dir": backup[0]}, keys=backup[1])


def record_flushed(release: Release, work: Path) -> None:
    """Only a log, in which all shards are emptied."""
    directory, flags = work / "flushed", ["--backend", "file", "--shards", "32"]
    keys: Keys = {}
    with release.node(directory, flags, keys) as node:
        write_round(node, b"a")
        node.flush()
        write_round(node, b"b")
        node.verify(release.databases)
    release.keep("file-flushed", {"kind": "node", "flags": flags}, {"dir": directory}, keys=keys)


def record_further_databases(release: Release, work: Path) -> None:
    """Keys of databases above 15, in a snapshot and in a log."""
    directory, flags = work / "further", ["--backend", "file", "--shards", "32", "--databases", "255"]
    keys: Keys = {}
    with release.node(directory, flags, keys) as node:
        for database in (0, 16, 254):
            node.snapshot()
            node.select(database)
            write_round(node, b"a")
        node.verify(255)
    release.keep("further-databases", {"kind": "node", "flags": flags}, {"dir": directory}, keys=keys)


TIERED = ["--backend", "tiered", "--shards", "32", "--maxmemory", "2mb"]


def cool(node: Node) -> None:
    """Pushes the values out of memory, with others that are deleted before they reach a snapshot."""
    for n in range(250):
        node.set(b"filler:%d" % n, b"." * 16_000)
    for n in range(250):
        node.delete(b"filler:%d" % n)
    node.snapshot()
    assert list(node.directory.glob("data/*.cold")), "no value has left memory"


def record_tiered(release: Release, work: Path) -> None:
    """Cold values, compressed and not, and changes of them in a log."""
    directory = work / "tiered"
    keys: Keys = {}
    with release.node(directory, TIERED, keys) as node:
        write_round(node, b"a")
        for database in (3, 0):
            node.select(database)
            for n in range(6):
                noise = b"".join(zlib.crc32(b"%d %d" % (n, at)).to_bytes(4, "big") for at in range(50))
                node.set(b"cold:%d" % n, noise if n == 0 else b"text %d " % n * 300, YEAR_2100 if n % 2 else 0)
        cool(node)
        write_over(node, b"a")
        node.delete(b"cold:1")
        node.expire(b"cold:2", YEAR_9999)
        node.set_range(b"cold:3", 7, b"text 3 " * 300)
        backup, backed_up = node.back_up(release)
        node.delete(b"cold:4")
        node.verify(release.databases)
    release.keep("tiered", {"kind": "node", "flags": TIERED}, {"dir": directory}, keys=keys)
    release.keep("tiered-backup", {"kind": "backup", "flags": TIERED}, {"dir": backup}, keys=backed_up)


RULES = ["--together", "db:2 app:*:"]
ADDED_RULES = ["a:", "app:"]
# A node that learns would drop a recorded rule, because nothing uses it any more.
NO_LEARNING = "--together-learning=false"
# The formats with changed rules. A node that is alone changes them by a joint write, which adds 8, and a member of a
# cluster has notes, which add 1. So no node writes 17, 19, 21 or 23. Groups of their own add 32 to each.
LATER_FORMATS = [18, 20, 22, 24, *range(25, 33)]
# Joint writes that name their members add 128. With eleven features, a release records each of them and all together.
NEWEST_FORMATS = [2, 3, 5, 56, 137, 192]


def send_job(node: Node, queue: bytes, number: int) -> None:
    """Sends a script on two keys of a queue. A node learns from its locks."""
    keys, value = (b"%s:last" % queue, b"%s:job:%d" % (queue, number)), b"job %d" % number
    node.send("EVAL", "for _, key in ipairs(KEYS) do redis.call('set', key, ARGV[1]) end", 2, *keys, value)
    node.keys.update({(0, key): (value, 0) for key in keys})


def learn_own_groups(node: Node) -> None:
    """Runs two queues, until one has a group of its own."""
    # A cluster learns nothing while a sequencer has all primaries.
    with suppress(RuntimeError):
        node.call("CLUSTER", "GRIDKV", "SEQUENCE", "OFF")

    def run_jobs() -> bool:
        # A pipeline reaches the rate for learning on a busy machine, too.
        jobs = list(product(range(12), (b"mail", b"post"))) * 2
        for n, queue in jobs:
            send_job(node, queue, n)
        for _ in jobs:
            node.reply()
        return any(rule.get("group") for rule in node.together("LIST")["rules"])

    until("the node has learned both", run_jobs)
    node.settled_rules()


def inherit_rules(release: Release, directory: Path, flags: list[str], keys: Keys) -> None:
    """Makes a node the last member of a cluster whose rules have changed before it joined.

    So it has neither a joint write nor a ledger, which counts as a collection.
    """
    seed, learning = f"127.0.0.2:{PEER_PORT}", [flag for flag in flags if flag != NO_LEARNING]
    with release.node(directory.with_suffix(".founder"), learning, keys, cores=2, peer=seed) as founder:
        if release.has_own_groups:
            learn_own_groups(founder)
        founder.together("ADD", *ADDED_RULES)
        founder.settled_rules()
        with release.node(directory, [*flags, "--seed", seed], {}, peer=f"127.0.0.1:{PEER_PORT}") as node:
            until("the shards are spread", lambda: node.is_whole(2) and founder.is_whole(2))
            node.call("CLUSTER", "GRIDKV", "DRAIN", 1)
            until("it is drained", lambda: json.loads(node.call("CLUSTER", "GRIDKV", "MEMBERS"))[0]["shards"] == 0)
            until("it has no vote", lambda: not json.loads(node.call("CLUSTER", "GRIDKV", "MEMBERS"))[0]["voter"])
            founder.end(signal.SIGTERM)
            until("it is removed", lambda: node.is_whole(1) or node.call("CLUSTER", "GRIDKV", "REMOVE", 1))
            until("the node is alone", lambda: node.is_whole(1))


def record_format(release: Release, work: Path, number: int) -> None:
    """A directory of this format, killed, with a snapshot and a log. Some have a backup, too."""
    has_notes, has_collections, has_rules, has_joint, has_changes = ((number - 1) >> bit & 1 for bit in range(5))
    directory, name = work / f"format-{number}", f"format-{number:02}"
    flags = ["--backend", "file", "--shards", "32", *RULES * has_rules]
    keys: Keys = {}
    about: dict[str, Any] = {"flags": flags, "functions": True}
    peer = f"127.0.0.1:{PEER_PORT}" if has_notes else "none"
    if (number - 1) & 32:
        if has_joint:
            with release.node(directory, flags, keys, cores=2, peer=peer) as node:
                learn_own_groups(node)
        flags.append(NO_LEARNING)
    if has_changes and not has_joint:
        inherit_rules(release, directory, flags, keys)
    with release.node(directory, flags, keys, cores=1 + has_joint, peer=peer) as node:
        write_strings(node, b"a")
        if has_collections:
            write_collections(node, b"a", 130 if number in (3, 27, 59) else 4)
        if has_joint:
            write_jointly(node, b"a")
        if has_changes:
            if has_joint:
                node.together("ADD", *ADDED_RULES)
            about["rules"] = node.settled_rules()
        node.snapshot()
        write_strings(node, b"b")
        node.delete(b"a")
        if has_collections:
            edit_collections(node, b"a")
        if has_joint:
            write_jointly(node, b"b")
        load_functions(node)
        if number in (32, 64, 192):
            write_catalog(node)
            about["catalog"] = True
        backup = node.back_up(release) if number in (5, 11, 32, 64, 192) else None
        node.verify(release.databases)
        node.end(signal.SIGKILL)
    assert_format(directory, number)
    release.keep(name, {"kind": "node", **about}, {"dir": directory}, keys=keys)
    if backup:
        release.keep(f"{name}-backup", {"kind": "backup", **about}, {"dir": backup[0]}, keys=backup[1])


def record_cold_collections(release: Release, work: Path) -> None:
    """Collections in a cold file, and edits of them in a log."""
    directory = work / "cold-collections"
    keys: Keys = {}
    with release.node(directory, TIERED, keys) as node:
        for mark in (b"a", b"b"):
            write_collections(node, mark, 28)
        # The hash and the set of `write_collections` do not leave memory.
        node.edit("HSET", b"c:hash", "field", "long " * 40)
        node.edit("SADD", b"c:set", "member", "long " * 40)
    # After a start no value counts as often read.
    with release.node(directory, TIERED, keys) as node:
        cool(node)
        cold = b"".join(file.read_bytes() for file in directory.glob("data/*.cold"))
        assert all(kind in cold for kind in (b":hash", b":list", b":set", b":zset")), "a type has stayed in memory"
        edit_collections(node, b"a")
        node.verify(release.databases)
    release.keep("tiered-collections", {"kind": "node", "flags": TIERED}, {"dir": directory}, keys=keys)


def record_learned(release: Release, work: Path) -> None:
    """A rule that the node has learned from a queue."""
    directory, flags = work / "learned", ["--backend", "file", "--shards", "32"]
    keys: Keys = {}
    with release.node(directory, flags, keys, cores=2) as node:

        def run_jobs() -> Any:
            for n in range(12):
                send_job(node, b"jobs", n)
                node.reply()
            return node.together("LIST")["rules"]

        write_strings(node, b"a")
        until("the node has learned a rule", run_jobs)
    flags.append(NO_LEARNING)
    with release.node(directory, flags, keys) as node:
        about = {"kind": "node", "flags": flags, "rules": node.settled_rules()}
        node.snapshot()
        node.verify(release.databases)
    release.keep("learned", about, {"dir": directory}, keys=keys)


def kill_within_move(_: Release, nodes: list[Node]) -> dict[str, Any]:
    """Adds a rule, and kills the nodes when only some of its keys have moved."""
    first, directories = nodes[0], [node.directory for node in nodes]
    write_strings(first, b"a")
    write_collections(first, b"a", 4)
    for n in range(24):
        first.set(b"a:%d" % n, b"value %d" % n, n % 2 * YEAR_2100)
    for node in nodes:
        node.snapshot()
    moving = first.together("ADD", "a:")["moving"]
    while moving and moving["done"] < 0.25:
        moving = first.together("PROGRESS")["moving"]
    kill_at_once(nodes)
    # Each of the 32 steps raises the version in the layout of shard 0 (engine/src/together/layout.rs).
    logs = b"".join(log.read_bytes() for directory in directories for log in directory.glob("data/*.log"))
    versions = re.findall(rb"gridkv:layout:\x00\x00.{8}\x01(.)", logs, re.DOTALL)
    if not 8 <= max(map(ord, versions), default=0) <= 24:
        raise MomentMissed
    return {"rules": ["a: operator"]}


def record_moving(release: Release, work: Path) -> None:
    """A node of two cores in the middle of a move."""
    directory, flags = work / "moving", ["--backend", "file", "--shards", "32"]
    keys: Keys = {}
    with release.node(directory, [*flags, "--fsync", "always"], keys, cores=2) as node:
        more = kill_within_move(release, [node])
    release.keep("moving", {"kind": "node", "flags": flags, **more}, {"dir": directory}, keys=keys)


def key_of_each_shard(node: Node) -> list[bytes]:
    """The name of one key for each shard of which this node is the primary. The cluster has 32 shards."""
    own = [range(first, last + 1) for first, last, at, *_ in node.call("CLUSTER", "SLOTS") if at[1] == node.port]
    slots = {node.call("CLUSTER", "KEYSLOT", key): key for key in (b"key:%d" % n for n in range(200))}
    return list({slot // 512: key for slot, key in slots.items() if any(slot in part for part in own)}.values())


def kill_within_transactions(release: Release, nodes: list[Node]) -> dict[str, Any]:
    """Kills two nodes while some transactions have only their locks, and others have written one of their two keys.

    One node coordinates, and the other has all keys. They run in turns, so each transaction makes one step in a round.
    Each round begins an MSET, whose shares are commands, and a RENAME, whose shares are changes.
    """
    coordinator, owner = nodes
    names, keys = iter(key_of_each_shard(owner)), owner.keys
    transactions = [(command, next(names), next(names)) for command in ("MSET", "RENAME") * 3]
    for command, first, second in transactions:
        owner.edit("SET" if command == "MSET" else "RPUSH", first, b"before")
        owner.set(second, b"replaced")
    for node in nodes:
        node.snapshot()
    clients = [Node(coordinator.process, coordinator.port, coordinator.directory, {}) for _ in transactions]
    for client in clients:
        client.call("PING")
    owner.process.send_signal(signal.SIGSTOP)
    for client, (command, first, second) in zip(clients, transactions, strict=True):
        if command == "MSET":
            client.send(command, first, "after", second, "after")
            continue
        client.send(command, first, second)
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)
            time.sleep(0.08)
            node.process.send_signal(signal.SIGSTOP)
    kill_at_once(nodes)
    # An import finishes no transaction, so it shows the keys as the files have them.
    with release.node(owner.directory.with_name("imported"), [], {}) as node:
        release.run("import", owner.directory, "--into", f"127.0.0.1:{node.port}")
        stored = node.readable(1)
    states = set()
    for command, first, second in transactions:
        written = sum(stored.get((0, key)) != keys[0, key] for key in (first, second))
        states.add((command, written))
        if written and command == "MSET":
            keys[0, first] = keys[0, second] = (b"after", 0)
        elif written:
            keys[0, second] = keys.pop((0, first))
    if not states >= {("MSET", 0), ("MSET", 1), ("RENAME", 0), ("RENAME", 1)}:
        raise MomentMissed
    return {}


def sequencer_of(nodes: list[Node]) -> Node:
    def sequencers() -> list[Node]:
        states = [json.loads(node.call("CLUSTER", "GRIDKV", "STATUS")) for node in nodes]
        return [nodes[n] for n, status in enumerate(states) if status["sequence"]["sequencer"] == status["me"]]

    nodes[0].call("CLUSTER", "GRIDKV", "SEQUENCE", "ON")
    until("there is a sequencer", sequencers)
    [sequencer] = sequencers()
    return sequencer


def kill_within_batch(_: Release, nodes: list[Node], databases: int = 1) -> dict[str, Any]:
    """Kills a cluster whose sequencer has logged a batch that no replica has. It writes values that the keys have."""

    def write(mark: bytes) -> list[bytes]:
        pairs = {b"%s:%d" % (mark, n): b"value %d" % n for n in range(12)}
        words = [word for pair in pairs.items() for word in pair]
        sequencer.call("MSET", *words)
        sequencer.keys.update({(0, key): (value, 0) for key, value in pairs.items()})
        return words

    def logged() -> int:
        return sum(len(log.read_bytes().rstrip(b"\0~")) for log in sequencer.directory.glob("data/*.log"))

    sequencer = sequencer_of(nodes)
    write(b"a")
    for node in nodes:
        node.snapshot()
    words = write(b"b")
    sequencer.verify(databases)
    for node in nodes:
        if node is not sequencer:
            node.process.send_signal(signal.SIGSTOP)
    before = logged()
    sequencer.send("MSET", *words)
    until("the batch is in the log", lambda: logged() > before + len(b"".join(words)))
    return {}


def kill_within_drain(_: Release, nodes: list[Node]) -> dict[str, Any]:
    """Kills a cluster while the shards of its last node move to the others."""
    first = nodes[0]
    write_collections(first, b"a", 4)
    for n in range(64):
        first.set(b"a:%d" % n, b"value %d" % n, n % 2 * YEAR_2100)
    first.call("CLUSTER", "GRIDKV", "DRAIN", json.loads(nodes[-1].call("CLUSTER", "GRIDKV", "STATUS"))["me"])
    while not (status := json.loads(nodes[-1].call("CLUSTER", "GRIDKV", "STATUS")))["shards"]["moving"]:
        if not status["here"]["copies"]:
            raise MomentMissed
    kill_at_once(nodes)
    return {}


EVERYTHING = ["--shards", "32", "--backend", "file", "--databases", "255", *RULES]


def write_alone(release: Release, directory: Path, flags: list[str], keys: Keys, peer: str) -> None:
    """Lets the first node of a cluster raise its format by all that a node does while it is alone."""
    with release.node(directory, [flag for flag in flags if flag != NO_LEARNING], keys, cores=2, peer=peer) as node:
        learn_own_groups(node)
        write_jointly(node, b"a")
        node.select(16)
        write_round(node, b"a")
        # A flush of so many keys of one core, beside other databases, leaves a mark.
        node.select(9)
        for part in range(20):
            node.call("MSET", *(word for n in range(1000) for word in (b"{long}%d:%d" % (part, n), b"")))
        node.flush()
        node.snapshot()


def fill_everything(release: Release, nodes: list[Node]) -> dict[str, Any]:
    """Gives the first node the last format, and kills the cluster within a batch."""
    first = nodes[0]
    write_strings(first, b"c")
    write_collections(first, b"c", 4)
    write_documents(first, b"c")
    load_functions(first)
    write_indexes(first)
    write_catalog(first)
    rules = first.settled_rules()
    first.verify(255)
    kill_within_batch(release, nodes, 255)
    assert_format(first.directory, 2048)
    return {"functions": True, "indexes": True, "catalog": True, "rules": rules}


def until_caught(record: Callable[..., None], release: Release, work: Path, *more: Any) -> None:
    """Repeats a recording, each time in a new folder, until it has its state."""
    for _ in range(30):
        with suppress(MomentMissed):
            return record(release, Path(tempfile.mkdtemp(dir=work)), *more)
    raise SystemExit(f"{record.__name__}{more} always misses its moment: try it on an idle machine")


def cursor_within_copy(node: Node) -> dict[str, Any]:
    """The cursor of a reader that has begun its copy, and the keys of database 0 that it lacks."""
    cursor, lacking = b"0", {key for database, key in node.keys if database == 0}
    while len(lacking) > 6:
        cursor, state, changes = node.call("CHANGES", cursor, "BYTES", 1024)
        lacking -= {change[2] for change in changes if change[0] in (b"set", b"new") and change[1] == 0}
    assert state == b"copying", "the copy has ended"
    return {"cursor": cursor.decode(), "lacks": sorted(key.decode() for key in lacking)}


def fill_replicas(release: Release, nodes: list[Node]) -> dict[str, Any]:
    """Fills three copies on disk, and records their backup. Returns what recording.json says besides."""
    first = nodes[0]
    write_strings(first, b"a")
    write_collections(first, b"a", 4)
    for n in range(6):
        first.set(b"long:%d" % n, b"." * 400)
    load_functions(first)
    if release.has_learning:
        write_catalog(first)
    first.snapshot()
    cursors = [cursor_within_copy(first), {"cursor": first.call("CHANGES", "$")[0].decode(), "lacks": []}]
    edit_collections(first, b"a")
    backed_up = first.back_up(release)[1]
    parts = {f"dir/{n}": node.directory / "data/backups/recorded" for n, node in enumerate(nodes)}
    shared = {"functions": True, "catalog": release.has_learning}
    release.keep("cluster-backup", {"kind": "cluster-backup", "flags": [], **shared}, parts, keys=backed_up)
    # One node stops cleanly and misses writes.
    nodes.pop().end(signal.SIGTERM)
    write_strings(first, b"b")
    for cursor in cursors:
        cursor["lacks"] = sorted(
            {*cursor["lacks"], "a:hash", "a:list", "a:set", "a:stream", "a:zset", "app:shop:b", "b"}
        )
    first.verify(release.databases)
    return {**shared, "cursors": cursors}


def fill_single_copies(release: Release, nodes: list[Node]) -> dict[str, Any]:
    write_round(nodes[0], b"a")
    write_databases(nodes[1], b"a")
    nodes[1].snapshot()
    write_over(nodes[0], b"a")
    nodes[0].verify(release.databases)
    return {}


# Writes to a cluster, and returns what recording.json says besides.
Fill = Callable[[Release, list[Node]], dict[str, Any]]


def record_cluster(
    release: Release, work: Path, name: str, flags: list[str], count: int, fill: Fill | None = None
) -> None:
    """A cluster whose machines all stop at once. In memory it keeps its members, and no keys."""
    network = zlib.crc32(f"{release.to.name} {name}".encode()).to_bytes(4, "big")
    peers = [f"127.{1 + network[0] % 254}.{network[1]}.{n + 1}:{PEER_PORT}" for n in range(count)]
    directories = {f"node{n}": work / name / str(n) for n in range(count)}
    own = [["--zone", f"rack {n}", "--weight", str(100 + n)] for n in range(count)]
    keys: Keys = {}
    with ExitStack() as stack:
        nodes = []
        if fill is fill_everything:
            write_alone(release, directories["node0"], flags + own[0], keys, peers[0])
        for n, directory in enumerate(directories.values()):
            seed = ["--seed", peers[0]] if n else []
            nodes.append(stack.enter_context(release.node(directory, flags + own[n] + seed, keys, peer=peers[n])))
        until("the shards are spread", lambda: all(node.is_whole(count) for node in nodes))
        if "leaderless" in flags:
            release.run("admin", "--node", f"127.0.0.1:{nodes[0].port}", "upgrade")
            identities = [directory / "identity" for directory in directories.values()]
            until("all have the version", lambda: all("version = " in file.read_text() for file in identities))
        members = json.loads(nodes[0].call("CLUSTER", "GRIDKV", "MEMBERS"))
        more = fill(release, nodes) if fill else {}
        ids = {member["peer"]: member["id"] for member in members}
        kill_at_once(nodes)
    about = [{"dir": f"node{n}", "peer": peers[n], "id": ids[peers[n]], "flags": own[n]} for n in range(count)]
    release.keep(name, {"kind": "cluster", "flags": flags, "nodes": about, **more}, directories, keys=keys)


def record_access(release: Release, work: Path) -> None:
    """A users file as ACL SAVE writes it, a secret, and the authority that clients were told to trust."""
    directory = work / "access"
    directory.mkdir()
    (directory / "secret").write_bytes(release.run("secret"))
    (directory / "secret").chmod(0o600)
    (directory / "ca.pem").write_bytes(release.run("secret", "ca", directory / "secret"))
    (directory / "users").write_text("user default on nopass ~* +@all\n")
    with release.node(work / "users", ["--aclfile", str(directory / "users")], {}) as node:
        node.call("ACL", "SETUSER", "reader", "on", ">first", ">second", "%R~shop:*", "+@read", "-keys")
        node.call("ACL", "SETUSER", "writer", "on", ">p\u00e4ss word", "~shop:*", "+@all", "-@dangerous")
        node.call("ACL", "SETUSER", "former", "off", ">gone", "~*", "+@all")
        node.call("ACL", "SAVE")
    release.keep("access", {"kind": "access", "flags": []}, {"dir": directory})


def write_marked(node: Node, mark: bytes) -> None:
    """Keys that begin with 0xFF, with every kind of second byte and of record."""
    for second in (b"\x00", b"\x00\xff", b"\x01", b"\x03", b"\x0f", b"\x10", b"\x80", b"\xff"):
        for n in range(4):
            node.set(b"\xff%s%s%d" % (second, mark, n), b"%d " % n + mark + second.hex().encode(), n % 2 * YEAR_2100)
        node.set(b"\xff%s{tag}%s" % (second, mark), b"tagged")
        node.delete(b"\xff%s%s0" % (second, mark))
        node.set_range(b"\xff%s%s1" % (second, mark), 1, b"+")
        node.expire(b"\xff%s%s2" % (second, mark), YEAR_9999)


def record_marked(first: Release, release: Release, work: Path) -> None:
    """Directories of the first release with keys that begin with 0xFF: as it left them, and after the next one.

    shown.tsv has what the next release finds in them; `upgraded` is a moment between the two.
    """
    flags = ["--backend", "file", "--shards", "32", "--hash-seed", "7"]
    for name, cores in (("log", 2), ("snapshot", 1), ("backup", 1), ("tiered", 1)):
        directory = work / f"marked-{name}"
        keys: Keys = {}
        with first.node(directory, flags, keys, cores=cores) as node:
            node.set(b"plain", b"of the first release")
            node.set(b"\xff", b"alone")
            for key in (b"\xff\x80written again", b"\xff\x80deleted later"):
                node.set(key, b"old")
            node.set(b"\xff\x80long", b"certain " * 200)
            node.set(b"\xff\x05{long}", b"in doubt " * 200, YEAR_2100)
            write_marked(node, b"a")
            node.snapshot()
            if name == "log":
                write_marked(node, b"b")
                for second in (b"\x00", b"\x01", b"\x03", b"\x80"):
                    node.delete(b"\xff" + second + b"a3")
                    node.set_range(b"\xff" + second + b"a2", 0, b"later")
                # The second key is the inner key of the first.
                node.set(b"\xff\xff", b"short")
                node.set(b"\xff\x00\xff\xff", b"long")
            node.verify(1)
        if name == "log":
            with release.node(Path(shutil.copytree(directory, work / "looked-at")), flags, {}) as node:
                shown = node.readable(16)
            release.keep("first-alone", {"kind": "marked", "flags": flags}, {"dir": directory}, keys=keys, shown=shown)
        time.sleep(0.01)
        upgraded = datetime.now(timezone.utc).strftime("%Y-%m-%d %H:%M:%S.%f")
        time.sleep(0.01)
        later = TIERED if name == "tiered" else flags
        with release.node(directory, later, keys, cores=cores) as node:
            node.set(b"\xff\x80written again", b"new", YEAR_2100)
            node.set(b"\xff\x81new", b"of the next release")
            node.select(3)
            node.set(b"own", b"of database 3")
            node.select(0)
            if name == "tiered":
                cool(node)
            elif name == "snapshot":
                node.snapshot()
            node.set(b"\xff\x80deleted later", b"new")
            node.delete(b"\xff\x80deleted later")
            shown = node.readable(16)
            kept = node.back_up(release)[0] if name == "backup" else directory
        about = {"kind": "marked", "flags": later} | ({} if name == "log" else {"upgraded": upgraded})
        release.keep(f"first-then-{name}", about, {"dir": kept}, keys=keys, shown=shown)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="the name of the release, such as its version")
    parser.add_argument("program", type=Path, help="its gridkv-node")
    parser.add_argument("--first", type=Path, help="the gridkv-node of the first release, b5790df")
    told = parser.parse_args()
    to = STORED / told.release
    if to.exists():
        raise SystemExit(f"{to} is recorded already")
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        release = Release(told.program, work / "recorded" / told.release)
        record_file(release, work)
        record_flushed(release, work)
        # More nodes than voters: one of them knows its cluster only from its map.
        record_cluster(release, work, "cluster-in-memory", ["--shards", "32"], 4)
        if not release.is_first:
            on_disk = ["--shards", "32", "--replicas", "1", "--backend", "file"]
            record_cluster(release, work, "cluster-on-disk", on_disk, 2, fill_single_copies)
            record_tiered(release, work)
            record_access(release, work)
        if release.has_collections:
            # The later formats have all kinds of records that the earlier ones have.
            later = [number + 32 * release.has_own_groups for number in LATER_FORMATS]
            formats = later if release.has_learning else list(range(1, 17))
            for number in NEWEST_FORMATS if release.has_further_databases else formats:
                record_format(release, work, number)
            record_cold_collections(release, work)
            replicated = ["--shards", "32", "--backend", "file", *RULES]
            record_cluster(release, work, "cluster-replicated", replicated, 3, fill_replicas)
            record_cluster(release, work, "cluster-leaderless", ["--shards", "32", "--replication", "leaderless"], 2)
        if release.has_learning:
            record_learned(release, work)
            until_caught(record_moving, release, work)
            until_caught(record_cluster, release, work, "cluster-moving", on_disk, 2, kill_within_move)
            until_caught(record_cluster, release, work, "cluster-transactions", on_disk, 2, kill_within_transactions)
        if release.has_sequence:
            synced = ["--shards", "32", "--backend", "file", "--fsync", "always"]
            record_cluster(release, work, "cluster-batches", synced, 3, kill_within_batch)
            # With more nodes than copies, all nodes have primaries.
            record_cluster(release, work, "cluster-spread-batches", synced, 4, kill_within_batch)
            until_caught(record_cluster, release, work, "cluster-replicated-moving", synced, 3, kill_within_move)
            until_caught(record_cluster, release, work, "cluster-draining", synced, 4, kill_within_drain)
        if release.has_further_databases:
            record_further_databases(release, work)
            record_documents(release, work)
            record_cluster(release, work, "cluster-everything", [*EVERYTHING, NO_LEARNING], 3, fill_everything)
            for name, flags in (("default-in-memory", []), ("default-on-disk", ["--backend", "file"])):
                record_default(release, work, name, flags)
                record_default(release, work, f"{name}-with-password", flags)
        if told.first:
            record_marked(Release(told.first, work), release, work)
        shutil.copytree(release.to, to)


if __name__ == "__main__":
    main()
