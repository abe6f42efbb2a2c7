"""Judges what three nodes keep when their disks lose power, fill up or hang. scripts/test-power runs it.

A cut stops the nodes, shuts their file systems down without a flush, and kills the nodes. The next mount has only what
had reached the image. No sector is torn.

A shutdown or a freeze of another file system would stop this machine: both go through Image.order, which checks first.
"""

import argparse
import contextlib
import errno
import fcntl
import json
import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

EXT4_IOC_SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878

IMAGE_BYTES = 1 << 30
SHARDS = 32
# Each writer has so many records, and sends so many writes at a time.
RECORDS = 800
PIPELINE = 8
# A write may be lost if it is younger than the interval plus this.
SLACK_S = 0.5
PATIENCE_S = 60.0
# Time limit until the other nodes take writes to all shards beside a bad disk.
HANDOVER_S = 20.0
SKIPPED = 77


class Broken(Exception):
    """A promise is broken, or the run cannot go on."""


@dataclass
class Refusal:
    """An error reply."""

    text: bytes


def until(what: str, condition: Callable[[], bool], patience_s: float = PATIENCE_S) -> None:
    deadline = time.monotonic() + patience_s
    while not condition():
        if time.monotonic() > deadline:
            raise Broken(f"still not so after {patience_s:.0f} s: {what}")
        time.sleep(0.03)


def succeeds(*words: str | Path) -> bool:
    return subprocess.run(words, check=False, capture_output=True).returncode == 0


class Image:
    """An ext4 file system in a file. Its loop device goes with its mount."""

    def __init__(self, file: Path, mount_point: Path) -> None:
        self.file, self.mount_point = file, mount_point
        self.is_frozen = False
        mount_point.mkdir()
        with file.open("xb") as opened:
            opened.truncate(IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", file], check=True)

    def mount(self) -> None:
        subprocess.run(["mount", "-t", "ext4", "-o", "loop", self.file, self.mount_point], check=True)

    def unmount(self) -> None:
        # The kernel closes the files of a killed node's rings a little later.
        def is_done() -> bool:
            return not self.is_mounted() or succeeds("umount", self.mount_point)

        until(f"{self.mount_point} is unmounted", is_done)

    def is_mounted(self) -> bool:
        return f" {self.mount_point} ".encode() in Path("/proc/self/mounts").read_bytes().replace(b"\\040", b" ")

    @contextlib.contextmanager
    def opened(self) -> Iterator[int]:
        """A descriptor of the mount point that is known to be on the image."""
        descriptor = os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            self.check(descriptor)
            yield descriptor
        finally:
            os.close(descriptor)

    def check(self, descriptor: int) -> None:
        device = os.fstat(descriptor).st_dev
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        is_apart = device not in (os.stat("/").st_dev, self.mount_point.parent.stat().st_dev)
        if not (is_apart and backing.exists() and backing.read_text().rstrip("\n") == str(self.file)):
            raise Broken(f"{self.mount_point} is not on the image {self.file}: its file system is left alone")

    def order(self, request: int, argument: int = 0) -> None:
        with self.opened() as descriptor:
            fcntl.ioctl(descriptor, request, struct.pack("I", argument))

    def freeze(self) -> None:
        self.is_frozen = True
        self.order(FIFREEZE)

    def thaw(self) -> None:
        if self.is_frozen:
            self.order(FITHAW)
            self.is_frozen = False

    def fill(self) -> None:
        """Gives all free space to the file `ballast`."""
        with self.opened() as folder:
            ballast = os.open("ballast", os.O_WRONLY | os.O_CREAT, 0o600, dir_fd=folder)
        try:
            step = IMAGE_BYTES
            while step >= 4096:
                try:
                    os.posix_fallocate(ballast, os.fstat(ballast).st_size, step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2
        finally:
            os.close(ballast)


class Connection:
    """A RESP client. Each failure is an OSError."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=5)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, commands: Sequence[Sequence[bytes]]) -> None:
        parts = []
        for words in commands:
            parts.append(b"*%d\r\n" % len(words))
            parts.extend(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"".join(parts))

    def receive(self) -> Any:
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the node has closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            return Refusal(rest)
        if kind not in b"$*":
            return rest
        if int(rest) < 0:
            return None
        if kind == b"*":
            return [self.receive() for _ in range(int(rest))]
        body = self.reader.read(int(rest) + 2)
        if len(body) < int(rest) + 2:
            raise ConnectionError("the node has closed the connection")
        return body[:-2]


def free_ports(count: int) -> list[int]:
    """Ports below those of outgoing connections, so they stay free while a node is down."""
    ports: list[int] = []
    for port in random.sample(range(10000, 30000), 1000):
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            ports.append(port)
        if len(ports) == count:
            return ports
    raise Broken("no ports are free")


@dataclass
class Node:
    command: list[str]
    image: Image
    port: int
    peer: str
    log: Path
    process: subprocess.Popen[bytes] | None = None

    def start(self, seeds: Sequence["Node"]) -> None:
        words = [*self.command, "--dir", str(self.image.mount_point / "node"), "--peer-listen", self.peer]
        words += ["--listen", f"127.0.0.1:{self.port}", *(word for seed in seeds for word in ("--seed", seed.peer))]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={})

    def signal(self, number: int) -> None:
        if self.process:
            self.process.send_signal(number)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def call(self, commands: Sequence[Sequence[bytes]]) -> list[Any] | None:
        """The replies, or None if the node does not answer."""
        if self.process and self.process.poll() is not None:
            raise Broken(f"a node has ended by itself with {self.process.returncode}: see {self.log}")
        try:
            with contextlib.closing(Connection(self.port)) as connection:
                connection.send(commands)
                return [connection.receive() for _ in commands]
        except OSError:
            return None

    def status(self) -> Any:
        replies = self.call([[b"CLUSTER", b"GRIDKV", b"STATUS"]])
        return json.loads(replies[0]) if replies and isinstance(replies[0], bytes) else None

    def sees_whole(self, count: int) -> bool:
        status = self.status()
        return bool(
            status
            and status["members"]["alive"] == status["members"]["present"] == count
            and not any(status["shards"][what] for what in ("degraded", "blocked", "filling", "moving"))
            and (count < 3 or len(status["voters"]) == 3)
        )


@dataclass
class Record:
    """A key, or three keys of one shard that transactions write together. It has one writer."""

    keys: list[bytes]
    # The number of the write that was last read; 0 stands for no value.
    found: int = 0
    # The writes since then, with the time of the acknowledgement if there was one.
    writes: dict[int, float | None] = field(default_factory=dict)

    def value(self, number: int) -> bytes | None:
        return (b"%d %s " % (number, self.keys[0])) * (1 + number % 23) if number else None

    def commands(self, number: int) -> list[list[bytes]]:
        sets = [[b"SET", key, self.value(number) or b""] for key in self.keys]
        return sets if len(sets) == 1 else [[b"MULTI"], *sets, [b"EXEC"]]

    def judge(self, values: list[bytes | None]) -> list[float]:
        """Takes what is read now. Returns when the writes that are lost were acknowledged."""
        if len(set(values)) > 1:
            raise Broken(f"half a transaction: {self.keys} hold {values}")
        number = next((n for n in [self.found, *self.writes] if self.value(n) == values[0]), None)
        if number is None:
            raise Broken(f"{self.keys[0]!r} holds {values[0]!r}, not write {self.found} or one of {list(self.writes)}")
        lost = [at for later, at in self.writes.items() if later > number and at is not None]
        self.found, self.writes = number, {}
        return lost


class Writer:
    """Writes its records through one node, in a thread. Some records stay untouched for many cuts."""

    def __init__(self, name: int, node: Node, seed: int) -> None:
        self.node, self.random = node, random.Random(f"{seed} {name}")
        tags = [b"{%d:%d}" % (name, n) for n in range(RECORDS)]
        self.records = [Record([t] if n % 3 else [t + b"a", t + b"b", t + b"c"]) for n, t in enumerate(tags)]
        self.number = self.acknowledged = 0

    def run(self, is_over: threading.Event) -> None:
        # Only one connection: a write on a second one could overtake one that still waits in the node.
        with contextlib.suppress(OSError), contextlib.closing(Connection(self.node.port)) as connection:
            connection.socket.settimeout(PATIENCE_S)
            while not is_over.is_set():
                self.write(connection)

    def write(self, connection: Connection) -> None:
        batch = []
        for _ in range(PIPELINE):
            record = self.records[int(self.random.random() ** 3 * RECORDS)]
            self.number += 1
            record.writes[self.number] = None
            batch.append((record, self.number, record.commands(self.number)))
        connection.send([command for _, _, commands in batch for command in commands])
        for record, number, commands in batch:
            if [connection.receive() for _ in commands][-1] in (b"OK", [b"OK"] * 3):
                record.writes[number] = time.monotonic()
                self.acknowledged += 1


class Run:
    def __init__(self, nodes: list[Node], interval_s: float | None, seed: int) -> None:
        self.nodes, self.interval_s, self.random = nodes, interval_s, random.Random(seed)
        self.writers = [Writer(name, node, seed) for name, node in enumerate(nodes * 2)]
        self.lost, self.oldest_s = 0, 0.0

    def acknowledged(self) -> int:
        return sum(writer.acknowledged for writer in self.writers)

    def until_whole(self, count: int = 3) -> None:
        until("every shard has its copies", lambda: all(node.sees_whole(count) for node in self.nodes[:count]))

    def bootstrap(self) -> None:
        for at, node in enumerate(self.nodes):
            node.start(self.nodes[:at])
            self.until_whole(at + 1)

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """All writers write meanwhile. Each has had an acknowledgement when the block begins."""
        is_over, before = threading.Event(), [writer.acknowledged for writer in self.writers]
        threads = [threading.Thread(target=writer.run, args=[is_over], daemon=True) for writer in self.writers]
        try:
            for thread in threads:
                thread.start()
            pairs = list(zip(self.writers, before, strict=True))
            until("every node takes writes", lambda: all(writer.acknowledged > count for writer, count in pairs))
            yield
        finally:
            is_over.set()
        for thread in threads:
            thread.join()

    def judge(self, node: Node) -> list[float]:
        """Reads all records. Returns when the writes that are lost were acknowledged."""
        unread, lost = [record for writer in self.writers for record in writer.records], []

        def read_some() -> bool:
            while unread:
                batch = unread[-400:]
                replies = node.call([[b"MGET", *record.keys] for record in batch])
                if replies is None or not all(isinstance(reply, list) for reply in replies):
                    return False
                for record, values in zip(batch, replies, strict=True):
                    lost.extend(record.judge(values))
                del unread[-400:]
            return True

        until("every key is served", read_some)
        return lost

    def cut(self) -> str:
        before = self.acknowledged()
        with self.load():
            time.sleep((self.interval_s or 0) + SLACK_S + self.random.uniform(0.1, 0.7))
            cut_at = time.monotonic()
            # A machine without power sends nothing, so no node may see its disk fail.
            for node in self.nodes:
                node.signal(signal.SIGSTOP)
            for node in self.nodes:
                node.image.order(EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH)
            for node in self.nodes:
                node.kill()
        for node in self.nodes:
            node.image.unmount()
            node.image.mount()
        for node in self.random.sample(self.nodes, 3):
            node.start([other for other in self.nodes if other is not node])
            time.sleep(self.random.uniform(0, 0.2))
        self.until_whole()
        back_s = time.monotonic() - cut_at
        lost = self.judge(self.random.choice(self.nodes))
        oldest_s = max(0, cut_at - min(lost, default=cut_at))
        said = f"{len(lost)} of {self.acknowledged() - before} acknowledged writes lost"
        said += f", the oldest from {oldest_s:.3f} s before the cut" if lost else ""
        if lost and (self.interval_s is None or oldest_s > self.interval_s + SLACK_S):
            raise Broken(said)
        self.lost, self.oldest_s = self.lost + len(lost), max(self.oldest_s, oldest_s)
        return f"{said}; whole after {back_s:.1f} s"

    def bad_disk(self, is_full: bool) -> str:
        """One disk is full or hangs under load. The other nodes go on, and the node recovers without a restart."""
        bad, *others = self.random.sample(self.nodes, 3)
        # Enough keys to meet every shard.
        probes = [[b"SET", b"probe:%d" % n, b"x" * 2000] for n in range(SHARDS * 10)]

        def takes_writes(node: Node) -> bool:
            return node.call(probes) == [b"OK"] * len(probes)

        def has_noticed() -> bool:
            if is_full:
                # The node frees its reserve, and its log has room for a while.
                bad.image.fill()
                takes_writes(others[0])
            return (b"is nearly full" if is_full else b"has taken no write") in bad.log.read_bytes()[logged:]

        until("all shards take writes", lambda: takes_writes(bad))
        logged = bad.log.stat().st_size
        with self.load():
            began = time.monotonic()
            if not is_full:
                bad.image.freeze()
            until("the node's log names the fault", has_noticed)
            until("the other nodes take writes to all shards", lambda: all(map(takes_writes, others)), HANDOVER_S)
            took_s = time.monotonic() - began
            rounds = []
            while time.monotonic() < began + took_s + 5:
                rounds.append(all(map(takes_writes, others)))
            if sum(rounds) * 2 <= len(rounds):
                raise Broken(f"the other nodes took all writes in only {sum(rounds)} of {len(rounds)} rounds")
            bad.image.thaw()
            (bad.image.mount_point / "ballast").unlink(missing_ok=True)
            until("the node takes writes again", lambda: takes_writes(bad))
            self.until_whole()
        if lost := self.judge(bad):
            raise Broken(f"{len(lost)} acknowledged writes are lost")
        return f"the others took all writes after {took_s:.1f} s, then in {sum(rounds)} of {len(rounds)} rounds"


def interval(text: str) -> float | None:
    """The seconds of a value of --fsync; None for always."""
    if match := re.fullmatch(r"(\d+)(ms|s)", text):
        return int(match[1]) / (1000 if match[2] == "ms" else 1)
    if text != "always":
        sys.exit("error: --fsync takes always, or a time such as 200ms")
    return None


def storage_flags(fsync: str) -> list[str]:
    """None for always: a node with a directory must need no flag to keep what it has acknowledged."""
    return [] if fsync == "always" else ["--fsync", fsync]


def judge_all(arguments: argparse.Namespace, folder: Path, cleanup: contextlib.ExitStack) -> int:
    command = [arguments.node, "--cores", "1", *storage_flags(arguments.fsync)]
    command += ["--shards", str(SHARDS), "--http", "none"]
    ports, nodes = free_ports(6), []
    for at in range(3):
        file = folder / f"disk-{at}.img"
        cleanup.callback(file.unlink, missing_ok=True)
        image = Image(file, folder / f"disk-{at}")
        node = Node(command, image, ports[at], f"127.0.0.1:{ports[3 + at]}", folder / f"node-{at}.log")
        # In reverse: a node that waits for a frozen disk cannot end.
        for step in (image.unmount, node.kill, image.thaw):
            cleanup.callback(step)
        nodes.append(node)
        try:
            image.mount()
        except subprocess.CalledProcessError:
            print("skipped: this machine cannot mount an ext4 image")
            return SKIPPED
    run = Run(nodes, interval(arguments.fsync), arguments.seed)
    run.bootstrap()
    for cut in range(arguments.cuts):
        print(f"cut {cut + 1}: {run.cut()}", flush=True)
    for name, is_full in (("full disk", True), ("hanging disk", False)):
        print(f"{name}: {run.bad_disk(is_full)}", flush=True)
        print(f"cut after the {name}: {run.cut()}", flush=True)
    oldest = f", none older than {run.oldest_s:.3f} s" if run.lost else ""
    print(f"passed with --fsync {arguments.fsync}: {run.lost} of {run.acknowledged()} writes lost{oldest}")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test-power")
    parser.add_argument("--node", required=True)
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--cuts", type=int, default=100)
    parser.add_argument("--fsync", default="always")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    interval(arguments.fsync)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="power-", dir=arguments.folder)).resolve()
    try:
        with contextlib.ExitStack() as cleanup:
            code = judge_all(arguments, folder, cleanup)
    except (Broken, KeyboardInterrupt) as error:
        print(f"error: {str(error) or 'interrupted'}\nThe nodes' logs are in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return code


if __name__ == "__main__":
    sys.exit(main())
