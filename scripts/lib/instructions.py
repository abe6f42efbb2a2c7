"""Counts the instructions that a node runs for one request, in user space, with valgrind.

    scripts/count-instructions target/release/gridkv-node
    scripts/count-instructions OLD NEW --only get,eval --pipeline 16 -- --cores 2
    scripts/count-instructions NEW --only get,mget --pipeline 16 --connections 50 --turns -- --cores 20 --oversubscribe

Unlike time, the count hardly depends on what else the machine does. Each case runs twice, with few requests and with
many; the difference leaves out the start and the end. Flags after `--` go to the node.
"""

import argparse
import itertools
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

SCRIPT = "return redis.call('INCR', KEYS[1])"
KEYS = 1000
# The commands of one request; `@` is a key. Each reply to them is one line, but for these further ones.
CASES: dict[str, tuple[list[list[str]], int]] = {
    "get": ([["GET", "@"]], 1),
    "set": ([["SET", "@", "12345678"]], 0),
    "mget": ([["MGET", *"@" * 10]], 20),
    "mset": ([["MSET", *["@", "12345678"] * 10]], 0),
    "incr": ([["INCR", "@"]], 0),
    "hset": ([["HSET", "hash:@", "field", "12345678"]], 0),
    "multi": ([["MULTI"], ["INCR", "@"], ["INCR", "@"], ["EXEC"]], 2),
    "eval": ([["EVAL", SCRIPT, "1", "@"]], 0),
}


def encode(case: str, number: int) -> bytes:
    text = ""
    for command in CASES[case][0]:
        keys = itertools.count(number * "".join(command).count("@"))
        words = [word.replace("@", f"key:{next(keys) % KEYS:04}") if "@" in word else word for word in command]
        text += f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    return text.encode()


def send(servers: list[socket.socket], case: str, requests: int, pipeline: int) -> None:
    commands, more_lines = CASES[case]
    with ExitStack() as stack:
        readers = [stack.enter_context(server.makefile("rb")) for server in servers]
        for first in range(0, requests, pipeline * len(servers)):
            starts = range(first, requests, pipeline)[: len(servers)]
            batches = [b"".join(encode(case, start + nth) for nth in range(pipeline)) for start in starts]
            for server, batch in zip(servers, batches, strict=False):
                server.sendall(batch)
            for replies in readers[: len(batches)]:
                for _ in range(pipeline * (len(commands) + more_lines)):
                    if (line := replies.readline())[:1] in (b"", b"-"):
                        sys.exit(f"error: the node has answered {case} with {line!r}")


def connect(node: subprocess.Popen[bytes], path: Path, log: Path) -> socket.socket:
    deadline = time.monotonic() + 300
    while "ready:" not in log.read_text(errors="replace"):
        if node.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"{log.read_text(errors='replace')}\nerror: the node does not start under valgrind")
        time.sleep(0.1)
    server = socket.socket(socket.AF_UNIX)
    server.connect(str(path))
    return server


def count(program: list[str], case: str, requests: int, pipeline: int, given: argparse.Namespace) -> int:
    """All instructions of a node that starts, gets these requests, and stops."""
    with tempfile.TemporaryDirectory() as folder:
        counts, log, path = (Path(folder, name) for name in ("counts", "log", "socket"))
        tool, choice = (
            ("callgrind", "--toggle-collect=*Core>::turn") if given.turns else ("cachegrind", "--cache-sim=no")
        )
        valgrind = ["valgrind", f"--tool={tool}", choice, "--fair-sched=yes"]
        ports = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none", "--unixsocket", str(path)]
        # Few versions of valgrind run io_uring, and a core that spins would count its waiting.
        command = [*valgrind, f"--{tool}-out-file={counts}", *program, *ports, "--io", "poll", "--spin", "0us"]
        # A flag in `program` beats it.
        variables = {**os.environ, "GRIDKV_BACKEND": "memory-sharded"}
        with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, env=variables) as node:
            try:
                with ExitStack() as stack:
                    servers = [stack.enter_context(connect(node, path, log)) for _ in range(given.connections)]
                    send(servers, "set", KEYS, 100)
                    send(servers, case, requests, pipeline)
            finally:
                node.terminate()
        return int(counts.read_text().rpartition("summary:")[2].split()[0])


def main() -> None:
    parser = argparse.ArgumentParser(
        "scripts/count-instructions", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("programs", nargs="+", metavar="PROGRAM", help="optimised builds of gridkv-node")
    parser.add_argument("--only", default=",".join(CASES), help="default: %(default)s")
    parser.add_argument("--pipeline", type=int, nargs="+", default=[1, 16], help="default: 1 16")
    parser.add_argument("--batches", type=int, default=4000, help="of the longer run; default: %(default)s")
    parser.add_argument("--connections", type=int, default=1, help="default: %(default)s")
    parser.add_argument("--turns", action="store_true", help="count only the turns of the cores, without their timers")
    split = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    given, flags = parser.parse_args(sys.argv[1:split]), sys.argv[split + 1 :] or ["--cores", "1"]
    cases = given.only.split(",")
    if not set(cases) <= set(CASES) or min(*given.pipeline, given.connections) < 1 or given.batches < 10:
        parser.error(f"the cases are {', '.join(CASES)}; a run needs 1 connection, 1 request, and 10 batches")

    print("case   pipeline  instructions per request, for each program")
    for case in cases:
        for pipeline in given.pipeline:
            few, many = given.batches // 10 * pipeline, given.batches * pipeline
            each = [
                (
                    count([program, *flags], case, many, pipeline, given)
                    - count([program, *flags], case, few, pipeline, given)
                )
                / (many - few)
                for program in given.programs
            ]
            others = "".join(f"{it:10.0f} ({it / each[0]:.3f})" for it in each[1:])
            print(f"{case:6} {pipeline:8} {each[0]:10.0f}{others}", flush=True)


if __name__ == "__main__":
    main()
