"""Measures documents and search. scripts/measure-documents installs what this needs."""

import argparse
import array
import itertools
import statistics
import subprocess
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from servers import ORDER, Server, fill_products, minified, server
from stalls import measure_stalls

KEYS = 100_000
DIMENSIONS = 384
LEAST_RECALL = 0.95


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
    parser.add_argument("--on", choices=["node", "cluster"], default="node", help="for `stalls`")
    parser.add_argument("--cores", type=int, default=1, help="of each node, for `stalls`")
    parser.add_argument("--pipeline", action="store_true", help="`stalls` sends an ECHO with each command")
    parser.add_argument("--redis", help=argparse.SUPPRESS)
    parser.add_argument("--embeddings", help=argparse.SUPPRESS)
    given = parser.parse_intermixed_args()
    if unknown := set(given.parts) - set(PARTS):
        parser.error(f"there is no part '{unknown.pop()}'; choose among {', '.join(PARTS)}")
    for part in given.parts or PARTS:
        PARTS[part](given)


if __name__ == "__main__":
    main()
