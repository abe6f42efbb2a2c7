"""Measures for how long the commands of documents and search hold a core.

Each core has a client that sends one PING after another. Its wait includes two things that are not the node's work:
the time in which the core's thread has no CPU, and the kernel's clearing of fresh pages, which takes tens of
milliseconds if a virtual machine must first get them from its host. The samples of `perf` tell these apart.
"""

import argparse
import bisect
import collections
import contextlib
import itertools
import random
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import deployment  # type: ignore[import-not-found]
import redis
from servers import ORDER, Command, Server, encoded, fill_products, minified

LONGEST_STALL = 0.020
SAMPLE = 0.001
# The functions with which the versions of Linux clear pages. The last one has that inlined for small pages.
CLEARING = ("clear_page", "init_pages", "kernel_init_pages", "post_alloc_hook")
# The kernel notes when a reply arrives, so a client that gets its CPU late measures no longer a wait.
SO_TIMESTAMPNS = 35

# A process, and the name of its thread.
Core = tuple[int, str]
# The time and the function of each sample, in order.
Samples = dict[Core, list[tuple[float, str]]]


@dataclass
class Wait:
    core: Core
    began: float
    ended: float

    def functions(self, samples: Samples) -> list[str]:
        own = samples[self.core]
        return [name for _, name in own[bisect.bisect(own, (self.began,)) : bisect.bisect(own, (self.ended,))]]


@dataclass
class Probe:
    core: Core
    connection: socket.socket
    sent: float | None = None

    def step(self) -> Wait | None:
        """Returns the wait that has ended, if any, and begins the next."""
        wait = None
        if self.sent is not None:
            try:
                reply, notes, *_ = self.connection.recvmsg(16, socket.CMSG_SPACE(16))
            except BlockingIOError:
                return None
            if reply != b"+PONG\r\n":
                sys.exit(f"error: PING has got {reply!r}")
            seconds, nanoseconds = struct.unpack("ll", notes[0][2])
            wait = Wait(self.core, self.sent, seconds + nanoseconds / 1e9)
        self.sent = time.time()
        self.connection.sendall(b"PING\r\n")
        return wait


def probes_of(node: Server, cores: int, opened: contextlib.ExitStack) -> list[Probe]:
    found: dict[bytes, Probe] = {}
    while len(found) < cores:
        connection = opened.enter_context(socket.create_connection(("127.0.0.1", node.port)))
        connection.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        connection.sendall(b"CLIENT INFO\r\n")
        core = connection.recv(4096).split(b" core=")[1].split()[0]
        connection.setblocking(False)
        found[core] = Probe((node.process.pid, f"gridkv-{int(core)}"), connection)
    return list(found.values())


@dataclass
class Run:
    words: Command
    took: float = 0.0
    reply: bytes = b""
    waits: list[Wait] = field(default_factory=list)


def watch(nodes: Sequence[Server], probes: Sequence[Probe], words: Command, is_pipeline: bool) -> Run:
    """Sends a command to the first node, and notes the waits until all nodes rest."""
    end = b"$10\r\nit is over\r\n"
    echo = encoded([["ECHO", "it is over"]])
    unsent = memoryview(encoded([words]) + echo * is_pipeline)
    run, buffer, tail = Run(words), bytearray(1 << 20), b""
    with socket.create_connection(("127.0.0.1", nodes[0].port)) as long:
        long.setblocking(False)
        began = glanced = time.monotonic()
        used = [node.cpu_time() for node in nodes]
        while True:
            with contextlib.suppress(BlockingIOError):
                unsent = unsent[long.send(unsent[: 1 << 20]) :]
                length = long.recv_into(buffer)
                if not length:
                    sys.exit(f"error: the node has closed the connection of {words[0]!r}")
                if not run.reply and not is_pipeline:
                    unsent = memoryview(echo)
                run.reply = run.reply or bytes(buffer[: min(length, 40)]).split(b"\r")[0]
                tail = (tail + buffer[max(length - len(end), 0) : length])[-len(end) :]
            run.waits += filter(None, (probe.step() for probe in probes))
            now = time.monotonic()
            run.took = run.took or (now - began if tail == end else 0.0)
            if now > glanced + 0.2:
                before, used, glanced = used, [node.cpu_time() for node in nodes], now
                if run.took and all(new - old < 0.07 for old, new in zip(before, used, strict=True)):
                    return run
            time.sleep(0.001)


@contextlib.contextmanager
def sampled(nodes: Sequence[Server], file: Path) -> Iterator[Samples]:
    """The samples are there when the block has ended."""
    processes = ",".join(str(node.process.pid) for node in nodes)
    record = f"perf record -q -k CLOCK_REALTIME -e cpu-clock -c {SAMPLE * 1e9:.0f} -p {processes} -o".split()
    samples: Samples = collections.defaultdict(list)
    with subprocess.Popen([*record, file]) as perf:
        try:
            while not file.exists() or not file.stat().st_size:
                if perf.poll() is not None:
                    sys.exit("error: perf cannot sample the nodes; run this as root")
                time.sleep(0.1)
            yield samples
        finally:
            perf.send_signal(signal.SIGINT)
    script = ["perf", "script", "-F", "comm,pid,time,ip,sym", "-i", str(file)]
    for line in subprocess.run(script, check=True, capture_output=True, text=True).stdout.splitlines():
        thread, process, at, _, function = line.split(maxsplit=4)
        samples[int(process), thread].append((float(at.rstrip(":")), function))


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
    yield ["HSET", "t:1", "body", " ".join(f"walking{n % 200_000}" for n in range(500_000))]
    keys, short = [f"k:{n}" for n in range(1000)], minified([ORDER] * 3)
    for some, path, text in [(keys[:500], "$", short), (keys[500:], "$", short), (keys[:500], "$..count", "1")]:
        yield ["JSON.MSET", *(word for key in some for word in (key, path, text))]
    yield from (["JSON.MGET", *keys, path] for path in ["$", "$..sku"])
    yield ["JSON.MSET", "o", "$[:3500]..count", 1, "n", "$[0][:500000]", 1]
    lines = """FT.CREATE texts PREFIX 1 t: SCHEMA body TEXT; FT.SEARCH texts walking1*|walking7 SLOP 1; DEL t:1
        FT.CREATE orders ON JSON PREFIX 2 o k: SCHEMA $..sku AS sku TAG $..name AS name TEXT $..price AS price NUMERIC
        FT.SEARCH orders boots RETURN 1 sku; FT.DROPINDEX orders; JSON.MGET n m r $
        JSON.STRAPPEND r $[*] "b"; BF.RESERVE g 0.000001 10000000; BF.SCANDUMP f 1
        JSON.GET o; JSON.GET o INDENT ab NEWLINE c $; JSON.GET o $..price; JSON.GET o $..*..*; JSON.RESP n
        JSON.GET o $[*].items[?(@.count>8)].sku; JSON.GET r $[?(@=~"(a|b)*c")]; JSON.OBJKEYS m; JSON.ARRINDEX n $[0] -1
        JSON.NUMINCRBY o $..count 1; JSON.DEL o $..gift; JSON.ARRINSERT n $[0] 0 1; JSON.ARRTRIM n $[0] 5 9; DUMP o
        COPY o o2; JSON.CLEAR m; DUMP f; DEL o o2 f
        FT.SEARCH shop * LIMIT 0 1000000 NOCONTENT; FT.SEARCH shop boots LIMIT 0 1000000 WITHSCORES
        FT.SEARCH shop * SORTBY price DESC LIMIT 0 1000000 RETURN 1 name; FT.SEARCH shop m1*|*9|%%w123%% SORTBY name
        FT.SEARCH shop -@batch:{b1*} LIMIT 900000 10; FT.TAGVALS shop batch; FT.INFO shop
        FT.SEARCH shop boots SORTBY price LIMIT 0 200000 WITHSCORES
        FT.AGGREGATE shop * GROUPBY 1 @batch REDUCE AVG 1 @price AS p SORTBY 2 @p DESC MAX 100000
        FT.AGGREGATE shop * LOAD * LIMIT 0 100000 WITHCURSOR; FT.ALTER shop SCHEMA ADD size TAG; FT.DROPINDEX shop DD"""
    yield from (line.split() for line in lines.replace("\n", ";").split(";"))
    for name, options in [("flat", "FLAT 6"), ("graph", "HNSW 10 M 6 EF_CONSTRUCTION 20")]:
        yield f"FT.CREATE {name} PREFIX 1 v: SCHEMA v VECTOR {options} TYPE INT8 DIM 256 DISTANCE_METRIC L2".split()
        for query in ["*=>[KNN 10000 @v $q]", "@v:[VECTOR_RANGE 1e12 $q]"]:
            yield ["FT.SEARCH", name, query, "PARAMS", 2, "q", "q" * 256, "NOCONTENT", "DIALECT", 2]
        yield ["FT.DROPINDEX", name]


def report(run: Run, samples: Samples) -> None:
    longest = longest_without = 0.0
    most: list[str] = []
    for wait in run.waits:
        functions = wait.functions(samples)
        work = [name for name in functions if not name.startswith(CLEARING)]
        longest = max(longest, wait.ended - wait.began)
        longest_without = max(longest_without, wait.ended - wait.began - (len(functions) - len(work)) * SAMPLE)
        most = max(most, work, key=len)
    shown = " ".join(str(word)[:30] for word in run.words[:12])
    times = (run.took, longest, longest_without, len(most) * SAMPLE)
    print(f"  {shown:60.60}", *(f"{seconds * 1e3:7.0f}" for seconds in times), run.reply.decode("latin-1"))
    if len(most) * SAMPLE > LONGEST_STALL / 2:
        for name, count in collections.Counter(most).most_common(3):
            print(f"    {count:3} in {name}")


def measure_stalls(given: argparse.Namespace) -> None:
    print("Milliseconds, with a million products: of a long command, the longest wait of another client, the longest")
    print("wait without the clearing of fresh pages, and the most work of a core during one wait")
    deployment.CORES = itertools.repeat(str(given.cores))
    started = deployment.Deployment(given.on, given.program)
    with contextlib.closing(started), contextlib.ExitStack() as opened:
        started.start()
        nodes = [
            Server(process.child, port, redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=None))
            for port, process in started.servers.items()
        ]
        numbers = random.Random(1)
        nodes[0].run(["HSET", f"v:{n}", "v", numbers.randbytes(256)] for n in range(200_000))
        fill_products(nodes[0], 1_000_000)
        probes = [probe for node in nodes for probe in probes_of(node, given.cores, opened)]
        with sampled(nodes, started.folder / "samples") as samples:
            runs = [watch(nodes, probes, words, given.pipeline) for words in long_commands()]
    if missing := [probe.core for probe in probes if not samples[probe.core]]:
        sys.exit(f"error: perf has no samples of {missing}")
    for run in runs:
        report(run, samples)
