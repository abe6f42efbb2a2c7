"""Starts servers, workers and clients as processes, and ends them."""

import contextlib
import itertools
import json
import os
import random
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

PROGRAMS = Path(__file__).resolve().parent / "programs"
INTERPRETERS = {
    ".py": [sys.executable],
    ".js": ["node"],
    ".rb": ["ruby"],
    ".php": ["php", "-d", "display_errors=stderr"],
    ".pl": ["perl"],
    "": [],
}
# Seconds. Only a test that fails waits so long.
PATIENCE = float(os.environ.get("PATIENCE", "180"))
# The nodes get these numbers of cores in turn, such as 1,6,20, however many CPUs the machine has.
CORES = itertools.cycle(os.environ.get("TEST_CORES", str(min(2, len(os.sched_getaffinity(0))))).split(","))


class ClientError(Exception):
    """A library has raised an error in a client."""


class PrimaryMoved(Exception):
    """A stall has caused a failover to a node with clients, so the test must begin again."""


def ask(port: int, *words: str) -> Any:
    client: Any = redis.Redis("127.0.0.1", port, protocol=2, decode_responses=True, socket_timeout=PATIENCE)
    with client:
        return client.execute_command(*words)


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def can_bind(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
        return True
    return False


# Below the range that the kernel uses for outgoing connections.
FREE_PORTS = filter(can_bind, random.sample(range(10_000, 30_000), 20_000))


class Process:
    """A process in a group of its own, so that its children end with it."""

    def __init__(self, command: list[str], log: Path, settings: dict[str, str], is_client: bool) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("GRIDKV_", "REDIS_"))}
        self.log = log
        with log.open("w") as file:
            print(*command, file=file, flush=True)
            self.child = subprocess.Popen(
                command,
                cwd=log.parent,
                env=inherited | settings,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if is_client else file,
                stderr=file,
                text=True,
                start_new_session=True,
            )

    def call(self, function: str, *arguments: object) -> Any:
        """Runs a function of a client: see `serve` in programs/harness.py."""
        assert self.child.stdin and self.child.stdout
        print(json.dumps([function, *arguments]), file=self.child.stdin, flush=True)
        assert select.select([self.child.stdout], [], [], PATIENCE)[0], f"{function} does not return"
        line = self.child.stdout.readline()
        assert line, f"the client has ended in {function}"
        reply = json.loads(line)
        if "error" in reply:
            raise ClientError(reply["error"])
        return reply.get("value")

    def has_ended(self) -> bool:
        return self.child.poll() is not None

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()


class Deployment:
    """The target `redis`, `replicas` (Redis with two), `node` or `cluster`, and an application on it.

    Applications use the ports `front` and `back`. In a cluster these are the two nodes that survive.
    With `has_sentinels` each node has a Sentinel port, and each Redis a Sentinel beside it.
    """

    def __init__(
        self, target: str, program: str, *flags: str, has_rule: bool = False, has_sentinels: bool = False
    ) -> None:
        self.target = target
        self.has_rule = has_rule
        self.has_sentinels = has_sentinels
        # The port and the process of each server's Sentinel, also after a kill.
        self.sentinels: dict[int, tuple[int, Process]] = {}
        self.command = [os.path.abspath(shutil.which(program) or program), *flags]
        self.processes: list[Process] = []
        self.servers: dict[int, Process] = {}
        self.folder = Path(tempfile.mkdtemp(prefix="gridkv-applications-"))

    def start(self, rule: str = "", key: str = "") -> None:
        """Only a cluster with `has_rule` gets the rule. `key` is in the shard whose primary will be killed."""
        (self.folder / "events").write_text("")
        if self.target == "cluster":
            self.key = key
            self.start_cluster(["--together", rule] if rule and self.has_rule else [])
            spared = self.servers.keys() - {self.master() if self.has_sentinels else self.primary()}
            self.front, self.back = spared
            return
        self.front = self.back = port = next(FREE_PORTS)
        if self.target == "node":
            self.start_node(port, next(FREE_PORTS))
        else:
            self.start_redis(port)
        if self.target == "replicas":
            ask(port, "CONFIG", "SET", "repl-diskless-sync-delay", "0")
            for _ in range(2):
                self.start_redis(next(FREE_PORTS), "--replicaof", "127.0.0.1", str(port))
            self.until("both replicas follow", lambda: ask(port, "WAIT", "2", "100") == 2)
            if self.has_sentinels:
                self.start_sentinels(port)

    def start_sentinels(self, master: int) -> None:
        for server in self.servers:
            port = next(FREE_PORTS)
            settings = self.folder / f"{port}.conf"
            settings.write_text(
                f"bind 127.0.0.1\nport {port}\nsentinel monitor mymaster 127.0.0.1 {master} 2\n"
                "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 3000\n"
            )
            self.sentinels[server] = port, self.spawn([*self.command, str(settings), "--sentinel"])

        def knows_all(port: int) -> bool:
            lists = (ask(port, "SENTINEL", kind, "mymaster") for kind in ("SENTINELS", "REPLICAS"))
            return listens(port) and all(len(others) == 2 for others in lists)

        self.until("the Sentinels know each other", lambda: all(knows_all(it) for it, _ in self.sentinels.values()))

    def start_redis(self, port: int, *flags: str) -> None:
        own = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dbfilename", f"{port}.rdb"]
        self.servers[port] = self.spawn([*self.command, *own, *flags])
        self.until("the server listens", lambda: listens(port))

    def start_node(self, port: int, peer: int, *flags: str) -> None:
        addresses = ["--listen", f"127.0.0.1:{port}", "--peer-listen", f"127.0.0.1:{peer}", "--http", "none"]
        cores = ["--cores", next(CORES), "--oversubscribe"]
        if not any(flag.startswith("--backend") for flag in [*self.command, *flags]):
            cores += ["--backend", "memory"]
        sentinel = next(FREE_PORTS)
        addresses += ["--sentinel-name", "mymaster"]
        if self.has_sentinels:
            addresses += ["--sentinel-listen", f"127.0.0.1:{sentinel}"]
        node = self.servers[port] = self.spawn([*self.command, *addresses, *cores, *flags])
        if self.has_sentinels:
            self.sentinels[port] = sentinel, node
        self.until("the node is ready", lambda: "ready: " in node.log.read_text())

    def start_cluster(self, flags: list[str]) -> None:
        seed = next(FREE_PORTS)
        self.start_node(next(FREE_PORTS), seed, *flags)
        for _ in range(2):
            self.start_node(next(FREE_PORTS), next(FREE_PORTS), "--seed", f"127.0.0.1:{seed}", *flags)

        def is_settled(port: int) -> bool:
            status = json.loads(ask(port, "CLUSTER", "GRIDKV", "STATUS"))
            shards = status["shards"]
            has_its_share = abs(status["lag"]["primary_of"] - shards["total"] / 3) < 3
            has_primaries = status["sequence"]["sequencer"] if status.get("sequence") else has_its_share
            return status["failures_tolerated"] == 1 and not shards["moving"] and bool(has_primaries)

        self.until("the cluster can lose a node", lambda: all(map(is_settled, self.servers)))

    def primary(self) -> int:
        for port in self.servers:
            status = json.loads(ask(port, "CLUSTER", "GRIDKV", "STATUS"))
            if status.get("sequence") and status["sequence"]["sequencer"] == status["me"]:
                return port
        # Only clients of Redis Cluster are told where a key is.
        ask(port, "CONFIG", "SET", "server-mode", "auto")
        slot, slots = ask(port, "CLUSTER", "KEYSLOT", self.key), ask(port, "CLUSTER", "SLOTS")
        ask(port, "CLUSTER", "GRIDKV", "UNSET", "server-mode")
        return next(int(node[1]) for first, last, node, *_ in slots if first <= slot <= last)

    def kill_primary(self) -> None:
        """Does not wait for the failover. A single server lives on."""
        if self.target == "cluster":
            port = self.primary()
            if port in (self.front, self.back):
                raise PrimaryMoved
            self.servers.pop(port).kill()

    def master(self) -> int:
        """The port that all living Sentinels name, once they agree on a server that lives."""
        named: set[int] = set()

        def agree() -> bool:
            named.clear()
            for server in self.servers:
                fields = ask(self.sentinels[server][0], "SENTINEL", "MASTER", "mymaster")
                named.add(int(fields[fields.index("port") + 1]))
            return len(named) == 1 and named <= self.servers.keys()

        self.until("the Sentinels name one master", agree)
        return named.pop()

    def kill_master(self) -> None:
        """Kills its Sentinel, too. Does not wait for the failover."""
        port = self.master()
        if self.target == "replicas":
            # Redis loses what it has not sent yet.
            sent = ask(port, "ROLE")[1]
            others = self.servers.keys() - {port}
            self.until("the replicas have all", lambda: all(ask(it, "ROLE")[4] >= sent for it in others))
        for process in {self.servers.pop(port), self.sentinels[port][1]}:
            process.kill()

    def spawn(self, command: list[str], port: int = 0, is_client: bool = False) -> Process:
        url = f"redis://127.0.0.1:{port}/0"
        settings = {"REDIS_URL": url, "PYTHONPATH": str(PROGRAMS), "PYTHONDONTWRITEBYTECODE": "1"}
        sentinels = [sentinel for sentinel, _ in self.sentinels.values()]
        settings["SENTINELS"] = ",".join(map(str, sentinels or self.servers))
        self.processes.append(Process(command, self.folder / f"{len(self.processes)}.log", settings, is_client))
        return self.processes[-1]

    def client(self, file: str, port: int, *arguments: str) -> Process:
        return self.spawn([*INTERPRETERS[Path(file).suffix], str(PROGRAMS / file), *arguments], port, is_client=True)

    def clients(self, file: str) -> tuple[Process, Process]:
        return self.client(file, self.front), self.client(file, self.back)

    def events(self, kind: str) -> list[str]:
        """What the programs have recorded under this word, in order."""
        lines = (self.folder / "events").read_text().split("\n")[:-1]
        return [line.split(" ", 1)[1] for line in lines if line.startswith(f"{kind} ")]

    def errors(self, port: int) -> dict[str, int]:
        """The error replies of a server by their first word, also those that a library has swallowed."""
        counts = ask(port, "INFO", "errorstats")
        return {name.removeprefix("errorstat_"): fields["count"] for name, fields in counts.items()}

    def until(self, what: str, holds: Callable[[], object], pause: float = 0.05) -> None:
        deadline = time.monotonic() + PATIENCE
        while not holds():
            assert not any(server.has_ended() for server in self.servers.values()), "a server has ended"
            assert time.monotonic() < deadline, f"waited in vain until {what}"
            time.sleep(pause)

    def logs(self) -> str:
        logs = (process.log.read_text(errors="replace").splitlines() for process in self.processes)
        return "\n".join(line for first, *rest in logs for line in [f"==== {first}", *rest[-30:]])

    def stop(self) -> None:
        while self.processes:
            self.processes.pop().kill()
        self.servers.clear()
        self.sentinels.clear()

    def close(self) -> None:
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
