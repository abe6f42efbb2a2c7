"""Sends the same random commands to a node and to Valkey 9.1, and compares the replies and the data that is left.

It starts both servers itself. Each seed is a round of its own (commands.py), which ends at its first difference.
Replies must have the same RESP types and texts, except that unspecified order is compared as sets, random picks by
membership, and doubles as numbers. Before the rounds, descriptions.py compares COMMAND INFO and its like.
"""

import argparse
import contextlib
import math
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import NamedTuple

import descriptions

from commands import KEYS, READ_WHOLE, Round

COMMANDS_PER_ROUND = 100
UNORDERED = {"HKEYS", "HVALS", "SMEMBERS", "SUNION", "SINTER", "SDIFF"}
PICKS = {"HRANDFIELD": "hash", "SRANDMEMBER": "set", "SPOP": "set", "ZRANDMEMBER": "zset"}
# Fields of XINFO that depend on the clock, or on Valkey's tree.
UNSTABLE = {"idle", "inactive", "seen-time", "active-time", "radix-tree-keys", "radix-tree-nodes"}


class Reply(NamedTuple):
    kind: str
    text: str = ""
    items: tuple["Reply", ...] = ()

    def __str__(self) -> str:
        return self.kind + (f"[{' '.join(map(str, self.items))}]" if self.items else repr(self.text))

    def leaves(self) -> list[str]:
        return [leaf for item in self.items for leaf in item.leaves()] if self.kind in "*~%" else [self.text]


class Difference(Exception):
    """The node has not answered as Valkey has."""


class Client:
    def __init__(self, connection: socket.socket) -> None:
        self.file = connection.makefile("rwb")

    def read(self) -> Reply:
        line = self.file.readline().decode("latin-1")
        if not line:
            raise ConnectionError("the server has closed the connection")
        kind, text = line[0], line[1:-2]
        if kind == "$" and text != "-1":
            return Reply(kind, self.file.read(int(text) + 2)[:-2].decode("latin-1"))
        if kind in "*~%" and text != "-1":
            return Reply(kind, "", tuple(self.read() for _ in range(int(text) * (2 if kind == "%" else 1))))
        return Reply("_", line) if kind in "$*" else Reply(kind, text)

    def pipeline(self, commands: list[list[str]]) -> list[Reply]:
        for words in commands:
            request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            self.file.write(request.encode("latin-1"))
        self.file.flush()
        return [self.read() for _ in commands]

    def call(self, *words: str) -> Reply:
        return self.pipeline([list(words)])[0]


@contextlib.contextmanager
def server(*command: str) -> Iterator[Client]:
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen([*command, "--unixsocket", f"{folder}/socket"], stdout=log, stderr=log)
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                deadline = time.monotonic() + 60
                while connection.connect_ex(f"{folder}/socket"):
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise ConnectionError(f"{command[0]} does not listen")
                    time.sleep(0.02)
                connection.settimeout(60)
                yield Client(connection)
        except OSError:
            log.seek(0)
            print(log.read())
            raise
        finally:
            process.kill()
            process.wait()


def grouped(items: tuple[Reply, ...], width: int) -> list[Reply]:
    return [Reply("*", "", items[place : place + width]) for place in range(0, len(items), width)]


def timeless(reply: Reply) -> Reply:
    """A reply about a stream without its times. A pending entry ends with a time and a count."""
    items = [timeless(item) for item in reply.items]
    is_pending = [item.kind for item in items[-2:]] == [":", ":"]
    for place in range(1, len(items)):
        if items[place - 1].text in UNSTABLE or (is_pending and place == len(items) - 2):
            items[place] = Reply(items[place].kind)
    return reply._replace(items=tuple(items))


def answer(client: Client, words: list[str]) -> Reply:
    """The specified part of a reply. A scan is followed to its end."""
    name, reply = words[0], client.call(*words)
    items = list(reply.items)
    if name.endswith("SCAN") and items:
        width = 1 if name == "SSCAN" or {"NOVALUES", "NOSCORES"} & set(words) else 2
        found = set(grouped(items[1].items, width))
        while items[0].text != "0":
            items = list(client.call(*words[:2], items[0].text, *words[3:]).items)
            found.update(grouped(items[1].items, width))
        items = sorted(found)
    elif name in UNORDERED or (name.startswith(("GEOS", "GEOR")) and not {"ASC", "DESC", "COUNT"} & set(words)):
        items.sort()
    elif name == "HGETALL":
        items = sorted(grouped(reply.items, 2))
    elif name in ("HTTL", "HPTTL"):
        items = [item._replace(text=str(min(int(item.text), 1))) for item in items]
    elif name in ("XINFO", "XPENDING"):
        return timeless(reply)
    return reply._replace(items=tuple(items))


def compare(name: str, ours: Reply, theirs: Reply) -> None:
    if ours == theirs:
        return
    if (ours.kind, len(ours.items)) == (theirs.kind, len(theirs.items)):
        if ours.items:
            for pair in zip(ours.items, theirs.items, strict=True):
                compare(name, *pair)
            return
        with contextlib.suppress(ValueError):
            is_double = name[0] == "Z" or name.startswith("GEO")
            tolerance = 0 if name[0] == "Z" else 1e-12
            if is_double and math.isclose(float(ours.text), float(theirs.text), rel_tol=0, abs_tol=tolerance):
                return
    raise Difference(f"node   ({len(ours.items)}) {ours!s:.200}\n  Valkey ({len(theirs.items)}) {theirs!s:.200}")


def shape(reply: Reply) -> Reply:
    return Reply(reply.kind, "" if reply.kind in "$," else reply.text, tuple(map(shape, reply.items)))


def read_whole(kind: str, key: str) -> list[str]:
    return READ_WHOLE[kind].replace("key", key).split()


def check_pick(node: Client, valkey: Client, words: list[str]) -> None:
    name, key = words[:2]
    reading = read_whole(PICKS[name], key)
    whole = answer(node, reading)
    compare(name, whole, answer(valkey, reading))
    ours = node.call(*words)
    if name == "SPOP":
        # Valkey pops from a copy, and then removes the node's picks.
        theirs = valkey.pipeline([["COPY", key, "copy"], [name, "copy", *words[2:]], ["DEL", "copy"]])[1]
    else:
        theirs = valkey.call(*words)
    compare(name, shape(ours), shape(theirs))
    if ours.kind in "-_":
        return
    picked, held = ours.leaves(), whole.leaves()
    width, step = (2 if len(words) == 4 else 1), (1 if PICKS[name] == "set" else 2)
    picks = [tuple(picked[place : place + width]) for place in range(0, len(picked), width)]
    if not set(picks) <= {tuple(held[place : place + width]) for place in range(0, len(held), step)}:
        raise Difference(f"not all are members: {ours!s:.200}")
    if len(set(picks)) < len(picks) and int(words[2]) > 0:
        raise Difference(f"a member is picked twice: {ours!s:.200}")
    if name == "SPOP" and picked:
        valkey.call("SREM", key, *picked)


def check_dump(node: Client, valkey: Client, key: str) -> None:
    """Each server restores the dump of the other."""
    restore = ["RESTORE", "restored", "0"]
    ours, theirs = node.call("DUMP", key).text, valkey.call("DUMP", key).text
    compare("RESTORE", node.call(*restore, theirs, "REPLACE"), valkey.call(*restore, ours, "REPLACE"))
    reading = read_whole(valkey.call("TYPE", "restored").text, "restored")
    compare(reading[0], answer(node, reading), answer(valkey, reading))


def play(node: Client, valkey: Client, seed: int, show: bool) -> bool:
    game = Round(seed)

    def commands() -> Iterator[list[str]]:
        for number in range(1, COMMANDS_PER_ROUND + 1):
            yield game.command()
            if number % 25 == 0:
                yield from (read_whole(valkey.call("TYPE", key).text, key) for key in [*KEYS, "{t}sorted"])
                yield ["DUMP", KEYS[0]]
                # Random commands soon empty a key.
                key = KEYS[number // 25 % 2]
                yield ["COPY", key + "-full", key, "REPLACE"]

    for client in node, valkey:
        client.call("HELLO", str(game.protocol))
    setup, words = game.setup(), ["the setup"]
    try:
        for pair in zip(node.pipeline(setup), valkey.pipeline(setup), strict=True):
            compare("setup", *pair)
        for words in commands():
            if show:
                print(words)
            if words[0] in PICKS:
                check_pick(node, valkey, words)
            elif words[0] == "DUMP":
                check_dump(node, valkey, words[1])
            else:
                compare(words[0], answer(node, words), answer(valkey, words))
    except (Difference, OSError) as error:
        line = " ".join(f"{word!r:.24}" for word in words)
        print(f"seed {seed} ({game.kind} of {game.size}, RESP{game.protocol}): {line}\n  {error}", flush=True)
        if isinstance(error, OSError):
            raise
        return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node", help="the program gridkv-node")
    parser.add_argument("valkey", help="the program valkey-server")
    parser.add_argument("--cores", default="2", help="cores of the node")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=224, help="224 cover each kind, size and protocol once")
    parser.add_argument("--show", action="store_true", help="print each command")
    given = parser.parse_args()
    alone = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none", "--cores", given.cores]
    alone += ["--backend", "memory"]
    with server(given.node, *alone) as node, server(given.valkey, "--port", "0", "--save", "") as valkey:
        are_described_alike = descriptions.agree(node, valkey)
        failed = sum(not play(node, valkey, given.first + number, given.show) for number in range(given.seeds))
    print(f"valkey: {given.seeds - failed} rounds agree, {failed} differ")
    if failed:
        sys.exit("to see one again: --first SEED --seeds 1 --show")
    if not are_described_alike:
        sys.exit("mend the command's row, or the exceptions in descriptions.py")


if __name__ == "__main__":
    main()
