"""Measures a node with two cores beside Valkey: job queues, a rate limiter's script, transfers, and PUBLISH.

With --cluster it measures three nodes beside Valkey with two replicas: job queues, the limiter, and transfers.

The servers take their rounds in turn, after one round each to warm up; a queue warms up for five seconds. A round
lasts at least half a second. All numbers are medians. The CPU time is that of all threads of the server. Workers and
clients share the machine with it.
"""

import argparse
import contextlib
import random
import selectors
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from deployment import PATIENCE, Deployment, ask
from queues import QUEUES

# A token bucket. The arguments are its size, and the tokens that it gains in a millisecond.
LIMITER = """
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local size = tonumber(ARGV[1])
local saved = redis.call('HMGET', KEYS[1], 'left', 'at')
local left = saved[1] and math.min(size, saved[1] + (now - saved[2]) * ARGV[2]) or size
local taken = left >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'left', left - taken, 'at', now)
redis.call('PEXPIRE', KEYS[1], 60000)
return taken
"""

# The seconds in which a node may learn the keys of a queue.
LEARNING = 5
# A round repeats the step of its load until so many seconds are over.
ROUND_SECONDS = 0.5
TRANSFER = ["MULTI", "DECRBY account:{} 1", "INCRBY account:{} 1", "EXEC"]

# Each step of a load has so many jobs or requests. It may give their median time in seconds.
Load = Callable[[Deployment, int], Iterator[float | None]]


def jobs(library: str, flags: list[str], site: Deployment, count: int) -> Iterator[None]:
    """Empty jobs, from the first that is added to the last that is done."""
    queue = QUEUES[library]
    site.spawn([*queue.worker, *flags], site.back)
    producer = site.client(queue.program, site.front)
    events = site.folder / "events"
    while True:
        events.write_text("")
        producer.call("enqueue_empty", count)
        site.until("all jobs are done", lambda: events.stat().st_size >= count * len("done empty\n"), pause=0.005)
        yield


def limiter(depth: int, site: Deployment, count: int) -> Iterator[None]:
    request = ["EVALSHA", ask(site.front, "SCRIPT", "LOAD", LIMITER), "1", "bucket", "1000", "50"]
    assert ask(site.front, *request) == 1
    command = f"redis-benchmark -h 127.0.0.1 -p {site.front} -q -c 50 -P {depth} -n {count}".split()
    while True:
        subprocess.run([*command, *request], check=True, capture_output=True, timeout=PATIENCE)
        yield


def publish(depth: int, site: Deployment, count: int) -> Iterator[None]:
    """All 100 subscribers read `depth` messages of 64 bytes before the next are published."""
    tail = b"$4\r\nnews\r\n$64\r\n" + b"x" * 64 + b"\r\n"
    requests, messages = (b"*3\r\n$7\r\nPUBLISH\r\n" + tail) * depth, (b"*3\r\n$7\r\nmessage\r\n" + tail) * depth

    def expect(connection: socket.socket, wanted: bytes) -> None:
        while wanted:
            part = connection.recv(len(wanted))
            assert part and wanted.startswith(part), part
            wanted = wanted[len(part) :]

    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", site.front)
        publisher, *subscribers = (stack.enter_context(socket.create_connection(address, PATIENCE)) for _ in range(101))
        for subscriber in subscribers:
            subscriber.sendall(b"SUBSCRIBE news\r\n")
            expect(subscriber, b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
        while True:
            for _ in range(count // depth):
                publisher.sendall(requests)
                expect(publisher, b":100\r\n" * depth)
                for subscriber in subscribers:
                    expect(subscriber, messages)
            yield


def encoded(lines: str) -> bytes:
    """Commands as a client library sends them."""
    commands = (line.encode().split() for line in lines.splitlines())
    return b"".join(b"*%d\r\n" % len(it) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in it) for it in commands)


def writes(lines: list[str], replies: int, depth: int, site: Deployment, count: int) -> Iterator[float]:
    """32 clients send these commands `depth` times for random keys, and wait for so many lines each time.

    Valkey with replicas waits for one of them.
    """
    lines, replies, count = lines * depth, replies * depth, count // depth
    is_valkey = site.target == "replicas"
    ports = [site.front] if is_valkey else list(site.servers)
    text, replies = "".join(f"{line}\r\n" for line in lines + ["WAIT 1 0"] * is_valkey), replies + is_valkey
    keys = random.Random(1)
    requests = [encoded(text.format(*keys.sample(range(100_000), 2 * depth))) for _ in range(count)]
    with contextlib.ExitStack() as stack:
        ready = stack.enter_context(selectors.DefaultSelector())
        links = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for port in (ports * 32)[:32]]
        for link in links:
            ready.register(link, selectors.EVENT_READ, link)
        while True:
            left, sent, missing = iter(requests), dict.fromkeys(links, 0.0), dict.fromkeys(links, 0)
            took: list[float] = []
            idle = list(links)
            while len(took) < count:
                for link, request in zip(idle, left, strict=False):
                    sent[link], missing[link] = time.monotonic(), replies
                    link.sendall(request)
                idle = []
                for key, _ in ready.select(PATIENCE):
                    part = key.data.recv(4096)
                    assert part and b"TRYAGAIN" not in part and b"ERR" not in part, part
                    missing[key.data] -= part.count(b"\n")
                    if not missing[key.data]:
                        took.append(time.monotonic() - sent[key.data])
                        idle.append(key.data)
            yield statistics.median(took)


def replicated_limiter(site: Deployment, count: int) -> Iterator[float]:
    """The limiter in pipelines of 16, sent as `writes` does, because redis-benchmark cannot add `WAIT`."""
    yield from writes([f"EVALSHA {ask(site.front, 'SCRIPT', 'LOAD', LIMITER)} 1 bucket 1000 50"], 1, 16, site, count)


LOADS: dict[str, tuple[Load, int]] = {
    "bullmq": (partial(jobs, "bullmq", ["32"]), 4000),
    "celery": (partial(jobs, "celery", []), 600),
    "rq": (partial(jobs, "rq", ["--worker-class", "rq.SimpleWorker"]), 300),
    "sidekiq": (partial(jobs, "sidekiq", []), 4000),
    "limiter": (partial(limiter, 1), 40_000),
    "limiter-pipelined": (partial(limiter, 16), 80_000),
    "multi-pipelined": (partial(writes, ["MULTI", "INCR n:{0}", "EXPIRE n:{0} 60", "EXEC"], 6, 16), 64_000),
    "transfer-pipelined": (partial(writes, TRANSFER, 6, 16), 64_000),
    "publish": (partial(publish, 1), 800),
    "publish-pipelined": (partial(publish, 16), 8000),
}


CLUSTER_LOADS: dict[str, tuple[Load, int]] = {
    "rq": (partial(jobs, "rq", ["--worker-class", "rq.SimpleWorker"]), 300),
    "celery": (partial(jobs, "celery", []), 400),
    "sidekiq": (partial(jobs, "sidekiq", []), 2000),
    "bullmq": (partial(jobs, "bullmq", ["32"]), 1000),
    "limiter-pipelined": (replicated_limiter, 32_000),
    "set": (partial(writes, ["SET account:{} {}"], 1, 1), 20_000),
    "transfer": (partial(writes, TRANSFER, 6, 1), 10_000),
}


def cpu_seconds(site: Deployment) -> float:
    tasks = (Path(f"/proc/{server.child.pid}/task") for server in site.servers.values())
    threads = (thread for task in tasks for thread in task.glob("*/schedstat"))
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def compare(name: str, node: list[str], valkey: str, rounds: int, is_cluster: bool, has_rules: bool) -> None:
    load, count = (CLUSTER_LOADS if is_cluster else LOADS)[name]
    theirs, ours = ("replicas", "cluster") if is_cluster else ("redis", "node")
    sites = {"Valkey": Deployment(theirs, valkey), "GridKV": Deployment(ours, *node)}
    if name in QUEUES and has_rules:
        sites[f"GridKV, {QUEUES[name].rule}"] = Deployment(ours, *node, "--together", QUEUES[name].rule)
    loads = {server: load(site, count) for server, site in sites.items()}
    rates: dict[str, list[float]] = {server: [] for server in sites}
    costs: dict[str, list[float]] = {server: [] for server in sites}
    times: dict[str, list[float]] = {server: [] for server in sites}
    try:
        for server, site in sites.items():
            site.start()
            began = time.monotonic()
            next(loads[server])
            while name in QUEUES and server == "GridKV" and time.monotonic() < began + LEARNING:
                next(loads[server])
        for _ in range(rounds):
            for server, site in sites.items():
                used, began, steps = cpu_seconds(site), time.monotonic(), 0
                while time.monotonic() < began + ROUND_SECONDS:
                    steps += 1
                    took = next(loads[server])
                if took:
                    times[server].append(took * 1e6)
                rates[server].append(steps * count / (time.monotonic() - began))
                costs[server].append((cpu_seconds(site) - used) / (steps * count) * 1e6)
    except Exception:
        print(site.logs())
        raise
    finally:
        for site in sites.values():
            site.close()
    for server in sites:
        figures = (columns(rounds, server) for rounds in (rates, costs, times) if rounds[server])
        print(f"{name:18} {server:14}", *figures, flush=True)


def columns(rounds: dict[str, list[float]], server: str) -> str:
    ratios = [own / other for own, other in zip(rounds[server], rounds["Valkey"], strict=True)]
    ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    return f"{statistics.median(rounds[server]):12.1f} {'' if server == 'Valkey' else ratio:>22}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure-applications", description=__doc__)
    parser.add_argument("node", help="an optimised gridkv-node")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--cluster", action="store_true")
    parser.add_argument("--spread", action="store_true", help="start the nodes with --sequence off")
    parser.add_argument("--no-rules", action="store_true", help="leave out the node that has a rule for each queue")
    parser.add_argument("--only", nargs="+", choices=LOADS | CLUSTER_LOADS)
    options = parser.parse_args()
    known = CLUSTER_LOADS if options.cluster else LOADS
    if other := set(options.only or []) - known.keys():
        parser.error(f"{' '.join(other)}: {'leave out' if options.cluster else 'add'} --cluster")
    print(" " * 33, *(f"{title:>12} {'ratio':>22}" for title in ("per second", "CPU µs each", "median µs")))
    for name in options.only or known:
        if name == "sidekiq" and not shutil.which("sidekiq"):
            print(f"{name:18} skipped: install the package ruby-sidekiq")
            continue
        node = [options.node, *(["--sequence=off"] if options.spread else [])]
        compare(name, node, options.valkey, options.rounds, options.cluster, not options.no_rules)


if __name__ == "__main__":
    main()
