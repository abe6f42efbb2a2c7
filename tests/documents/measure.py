"""Measures documents and search on a node with one core. scripts/measure-documents installs what this needs."""

import argparse
import array
import contextlib
import itertools
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import redis

Word = bytes | str | int
Command = Sequence[Word]

KEYS = 100_000
DIMENSIONS = 384
LEAST_RECALL = 0.95
LONGEST_STALL = 0.020
# About 1 kB of minified text, with the usual mix of names, words and numbers.
ORDER = {
    "customer": {"name": "Example Trading Ltd", "email": "orders@example.com", "tags": ["retail", "north"]},
    "items": [
        {"sku": f"A-{1000 + n}", "name": "hiking boots, waterproof", "count": n, "price": 79.95, "gift": n % 2 == 0}
        for n in range(10)
    ],
    "note": "Please leave the parcel at the back door.",
}


def minified(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def encoded(commands: Iterable[Command]) -> bytes:
    parts = []
    for words in commands:
        parts.append(b"*%d\r\n" % len(words))
        texts = (word if isinstance(word, bytes) else str(word).encode() for word in words)
        parts += [b"$%d\r\n%b\r\n" % (len(text), text) for text in texts]
    return b"".join(parts)


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    port: int
    client: redis.Redis

    def call(self, *words: Word) -> Any:
        return self.run([words])[0]

    def run(self, commands: Iterable[Command], depth: int = 500) -> list[Any]:
        connection: Any = self.client.connection_pool.get_connection()
        replies, left = [], iter(commands)
        while batch := list(itertools.islice(left, depth)):
            connection.send_packed_command([encoded(batch)])
            replies += [connection.read_response() for _ in batch]
        self.client.connection_pool.release(connection)
        return replies

    def cpu_time(self) -> float:
        threads = Path(f"/proc/{self.process.pid}/task").iterdir()
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9

    def rest(self) -> None:
        """Waits until it has done its work in the background."""
        before = -1.0
        while (now := self.cpu_time()) - before > 0.01:
            before = now
            time.sleep(0.1)

    def cost(self, work: Callable[[], object], requests: int) -> float:
        """The microseconds of CPU time for each request of some work, with what follows in the background."""
        before = self.cpu_time()
        work()
        self.rest()
        return (self.cpu_time() - before) * 1e6 / requests


@contextlib.contextmanager
def server(program: str, is_redis: bool = False) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    own = ["--listen", f"127.0.0.1:{port}", "--http", "none", "--peer-listen", "none", "--cores", "1"]
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--save", ""] if is_redis else own
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen([program, *flags], stdout=log, stderr=log)
        try:
            client, deadline = redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=None), time.monotonic() + 60
            while process.poll() is None and time.monotonic() < deadline:
                with contextlib.suppress(redis.ConnectionError):
                    client.ping()
                    break
            else:
                log.seek(0)
                sys.exit(f"{log.read()}error: {program} does not start")
            yield Server(process, port, client)
        finally:
            process.kill()
            process.wait()


def in_turn(rounds: int, cases: Sequence[Callable[[], float]]) -> list[float]:
    """The median of each case."""
    return [statistics.median(own) for own in zip(*([case() for case in cases] for _ in range(rounds)), strict=True)]


def measure_requests(given: argparse.Namespace) -> None:
    text = minified(ORDER)
    print(f"Microseconds of CPU time for a request of 50 clients; {KEYS} keys of {len(text)} bytes")
    with server(given.program) as node:
        names = [f"{number:012}" for number in range(KEYS)]
        node.run(["SET", f"s:{name}", text] for name in names)
        node.run(["JSON.SET", f"j:{name}", "$", text] for name in names)

        def load(depth: int, *words: str) -> float:
            requests = 100_000 if depth == 1 else 400_000
            flags = f"-h 127.0.0.1 -p {node.port} -q -r {KEYS} -P {depth} -n {requests}".split()
            command = ["redis-benchmark", *flags, *words]
            return node.cost(lambda: subprocess.run(command, check=True, capture_output=True), requests)

        string, document = "s:__rand_int__", "j:__rand_int__"
        cases = [["GET", string], ["JSON.GET", document], ["JSON.GET", document, "$"]]
        cases += [["SET", string, text], ["JSON.SET", document, "$", text]]
        for depth in 1, 16:
            costs = in_turn(given.rounds, [partial(load, depth, *words) for words in cases])
            for words, cost, plain in zip(cases, costs, [costs[0]] * 3 + [costs[3]] * 2, strict=True):
                name = " ".join(words[:1] + words[2:3] * (words[0] != "SET"))
                print(f"  pipeline {depth:2}  {name:12} {cost:6.2f}  {cost / plain:5.2f} times")


def measure_memory(given: argparse.Namespace) -> None:
    print("The memory of a key with a document, divided by its minified text")
    shapes = {
        "an order": ORDER,
        "500 orders in an array": [ORDER] * 500,
        "an embedding of 1,536 numbers": {"v": [round(n * 0.000123457 % 1, 9) for n in range(1536)]},
        "an object of 50,000 short members": {f"user:{n}": n for n in range(50_000)},
    }
    for name, value in shapes.items():
        text = minified(value)
        keys = (100 << 20) // len(text)
        with server(given.program) as node:
            before = node.client.info("memory")["used_memory"]
            node.run((["JSON.SET", f"j:{number}", "$", text] for number in range(keys)), 16)
            print(f"  {name:36} {(node.client.info('memory')['used_memory'] - before) / keys / len(text):5.2f}")


def fill_products(node: Server, count: int) -> None:
    """Ten products share a batch, and all have the word `boots`."""
    node.call("FT.CREATE", "shop", "PREFIX", 1, "p:", "SCHEMA", "name", "TEXT", "batch", "TAG", "price", "NUMERIC")
    fields = (
        f"p:{n} name boots,w{n % 9973},m{n} batch b{n % (count // 10)} price {n * 7919 % count}" for n in range(count)
    )
    node.run(["HSET", *line.split()] for line in fields)
    node.rest()


def measure_tags(given: argparse.Namespace) -> None:
    print("Microseconds of CPU time for a tag query with ten hits, and their documents")
    with server(given.program) as small, server(given.program) as large:

        def ask(node: Server, count: int) -> float:
            queries = [["FT.SEARCH", "shop", f"@batch:{{b{n * 7919 % (count // 10)}}}"] for n in range(5000)]
            assert node.call(*queries[0])[0] == 10
            return node.cost(lambda: node.run(queries, 1), len(queries))

        cases = [(small, 100_000), (large, 1_000_000)]
        for case in cases:
            fill_products(*case)
        few, many = in_turn(given.rounds, [partial(ask, *case) for case in cases])
        print(f"  in 100,000 documents {few:.0f}, in a million {many:.0f}: {many / few:.2f} times")


def measure_vectors(given: argparse.Namespace) -> None:
    def read(name: str, size: int) -> list[bytes]:
        whole = Path(given.embeddings, name).read_bytes()
        return [whole[at : at + size] for at in range(0, len(whole), size)]

    vectors, queries = read("vectors", 4 * DIMENSIONS), read("queries", 4 * DIMENSIONS)
    nearest = [set(array.array("I", ten)) for ten in read("nearest", 40)]
    print(f"Microseconds of CPU time with {len(vectors)} embeddings, M 16 and EF_CONSTRUCTION 200, for ten neighbours")
    with server(given.program) as node, server(given.redis, is_redis=True) as peer:
        node.call(*f"FT.CREATE v SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE".split())
        inserts = [0.0, 0.0]
        for first in range(0, len(vectors), 10_000):
            part = list(enumerate(vectors[first : first + 10_000], first))
            ours = [("HSET", number, "v", vector) for number, vector in part]
            theirs = [("VADD", "v", "FP32", vector, number, "NOQUANT", "EF", 200, "M", 16) for number, vector in part]
            inserts[0] += node.cost(partial(node.run, ours), len(vectors))
            inserts[1] += peer.cost(partial(peer.run, theirs), len(vectors))
        print(f"  an insert: GridKV {inserts[0]:.0f}, Redis {inserts[1]:.0f}: {inserts[0] / inserts[1]:.2f} times")

        def ask_node(ef: int) -> list[Any]:
            query = ["FT.SEARCH", "v", f"*=>[KNN 10 @v $q EF_RUNTIME {ef}]", "NOCONTENT", "DIALECT", "2"]
            return [hits[1:] for hits in node.run(([*query, "PARAMS", 2, "q", vector] for vector in queries), 1)]

        def ask_peer(ef: int) -> list[Any]:
            return peer.run((["VSIM", "v", "FP32", vector, "COUNT", 10, "EF", ef, "NOTHREAD"] for vector in queries), 1)

        cases = []
        for name, asked, ask in ("GridKV", node, ask_node), ("Redis", peer, ask_peer):
            for ef in itertools.count(10, 2):
                found = sum(len(exact & set(map(int, hits))) for exact, hits in zip(nearest, ask(ef), strict=True))
                if (recall := found / 10 / len(queries)) >= LEAST_RECALL:
                    break
            print(f"  {name} has a recall of {recall:.3f} with ef {ef}")
            cases.append(partial(asked.cost, partial(ask, ef), len(queries)))
        own, other = in_turn(given.rounds, cases)
        print(f"  a query: GridKV {own:.0f}, Redis {other:.0f}: {own / other:.2f} times")


def watch(node: Server, words: Command) -> tuple[float, float, bytes]:
    """The time of a command, the longest wait of another client until the node rests, and the reply's beginning."""
    end = b"$10\r\nit is over\r\n"
    unsent = memoryview(encoded([words, ["ECHO", "it is over"]]))
    address, buffer, beginning, tail = ("127.0.0.1", node.port), bytearray(1 << 20), b"", b""
    with socket.create_connection(address) as long, socket.create_connection(address) as other:
        long.setblocking(False)
        began = glanced = time.monotonic()
        took, longest, used = 0.0, 0.0, node.cpu_time()
        while True:
            with contextlib.suppress(BlockingIOError):
                unsent = unsent[long.send(unsent[: 1 << 20]) :]
                length = long.recv_into(buffer)
                beginning = beginning or bytes(buffer[: min(length, 60)])
                tail = (tail + buffer[max(length - len(end), 0) : length])[-len(end) :]
            sent = time.monotonic()
            other.sendall(b"PING\r\n")
            other.recv(16)
            longest = max(longest, time.monotonic() - sent)
            took = took or (sent - began if tail == end else 0.0)
            if sent > glanced + 0.2:
                before, used, glanced = used, node.cpu_time(), sent
                if took and used - before < 0.1:
                    return took, longest, beginning.split(b"\r")[0]
            time.sleep(0.001)


def long_commands() -> Iterator[Command]:
    orders, numbers = minified([ORDER] * 50_000), minified([list(range(1_000_000))])
    members = minified({f"user:{n}": n for n in range(1_000_000)})
    yield from (["JSON.SET", key, "$", text] for key, text in [("o", orders), ("n", numbers), ("m", members)])
    yield ["JSON.SET", "r", "$", minified(["a" * 30_000] * 200)]
    yield ["JSON.MERGE", "m", "$", members]
    yield ["JSON.RESP", "n", f"$[{','.join('0' * 200)}]"]
    yield ["BF.INSERT", "f", "CAPACITY", 10_000_000, "ERROR", "1e-9", "ITEMS", *range(3000)]
    yield ["BF.MADD", "f", *range(500_000)]
    yield ["BF.MEXISTS", "f", *range(500_000)]
    lines = """JSON.GET o; JSON.GET o INDENT ab NEWLINE c $; JSON.GET o $..price; JSON.GET o $..*..*; JSON.RESP n
        JSON.GET o $[*].items[?(@.count>8)].sku; JSON.GET r $[?(@=~"(a|b)*c")]; JSON.OBJKEYS m; JSON.ARRINDEX n $[0] -1
        JSON.NUMINCRBY o $..count 1; JSON.DEL o $..gift; JSON.ARRINSERT n $[0] 0 1; JSON.ARRTRIM n $[0] 5 9; DUMP o
        COPY o o2; JSON.CLEAR m; DUMP f; DEL o o2 f
        FT.SEARCH shop * LIMIT 0 1000000 NOCONTENT; FT.SEARCH shop boots LIMIT 0 1000000 WITHSCORES
        FT.SEARCH shop * SORTBY price DESC LIMIT 0 1000000 RETURN 1 name; FT.SEARCH shop m1*|*9|%%w123%% SORTBY name
        FT.SEARCH shop -@batch:{b1*} LIMIT 900000 10; FT.TAGVALS shop batch; FT.INFO shop
        FT.AGGREGATE shop * GROUPBY 1 @batch REDUCE AVG 1 @price AS p SORTBY 2 @p DESC MAX 100000
        FT.AGGREGATE shop * LOAD * LIMIT 0 100000 WITHCURSOR; FT.ALTER shop SCHEMA ADD size TAG; FT.DROPINDEX shop DD"""
    yield from (line.split() for line in lines.replace("\n", ";").split(";"))


def measure_stalls(given: argparse.Namespace) -> None:
    print("Milliseconds that a long command takes, and the longest wait of another client; a million products")
    with server(given.program) as node:
        fill_products(node, 1_000_000)
        for words in long_commands():
            took, longest, reply = watch(node, words)
            shown, verdict = " ".join(str(word)[:30] for word in words[:12]), "over 20 ms" * (longest > LONGEST_STALL)
            print(f"  {shown:70.70} {took * 1e3:6.0f} {longest * 1e3:4.0f} {verdict:10} {reply.decode('latin-1')}")


PARTS = {
    "requests": measure_requests,
    "memory": measure_memory,
    "tags": measure_tags,
    "vectors": measure_vectors,
    "stalls": measure_stalls,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure-documents", description=__doc__)
    parser.add_argument("program", help="an optimised gridkv-node")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; all by default")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--redis", help=argparse.SUPPRESS)
    parser.add_argument("--embeddings", help=argparse.SUPPRESS)
    given = parser.parse_intermixed_args()
    if unknown := set(given.parts) - set(PARTS):
        parser.error(f"there is no part '{unknown.pop()}'; choose among {', '.join(PARTS)}")
    for part in given.parts or PARTS:
        PARTS[part](given)


if __name__ == "__main__":
    main()
