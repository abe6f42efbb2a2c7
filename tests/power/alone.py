"""Judges what one node with two cores keeps of its transactions after a power cut, and after kill -9.

Each round is one cut and one kill. In every second round the rules of `together` change without pause meanwhile.
"""

import argparse
import contextlib
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cuts import (
    EXT4_IOC_SHUTDOWN,
    NO_LOG_FLUSH,
    PIPELINE,
    SHARDS,
    SKIPPED,
    SLACK_S,
    Broken,
    Connection,
    Image,
    Node,
    Refusal,
    free_ports,
    interval,
    storage_flags,
    until,
)

WRITERS = 3
PAIRS = 30
OLD_KEYS = 2000
RULES = [b"a:", b"b:", b"a:*:", b"db:0"]
TOGETHER = [b"CLUSTER", b"GRIDKV", b"TOGETHER"]
# The second key is not declared.
SCRIPT = b"redis.call('DECR', KEYS[1]) return redis.call('INCR', ARGV[1])"
# A source list begins with so many items, so that one that is lost leaves a gap.
SPARE = 2


@dataclass
class Pair:
    """Two keys, and transfers of one kind from the first to the second. It has one writer."""

    kind: str
    source: bytes
    target: bytes
    # The number of transfers that were last read, and the next item of a list.
    found: int = 0
    item: int = SPARE
    # The transfers since then: how many were sent, and when each was acknowledged.
    sent: int = 0
    acknowledged: list[float] = field(default_factory=list)

    def setup(self) -> list[bytes]:
        if self.kind == "LMOVE":
            return [b"RPUSH", self.source, *(b"%d" % n for n in range(SPARE))]
        return [b"MSET", self.source, b"0", self.target, b"0"]

    def transfer(self) -> list[list[bytes]]:
        self.sent += 1
        if self.kind == "MULTI":
            return [[b"MULTI"], [b"DECR", self.source], [b"INCR", self.target], [b"EXEC"]]
        if self.kind == "EVAL":
            return [[b"EVAL", SCRIPT, b"1", self.source, self.target]]
        self.item += 1
        push = [b"RPUSH", self.source, b"%d" % (self.item - 1)]
        return [push, [b"LMOVE", self.source, self.target, b"LEFT", b"RIGHT"]]

    def reads(self) -> list[list[bytes]]:
        keys = (self.source, self.target)
        return [[b"LRANGE", key, b"0", b"-1"] if self.kind == "LMOVE" else [b"GET", key] for key in keys]

    def judge(self, source: Any, target: Any) -> list[float]:
        """Takes what is read now. Returns when the transfers that are lost were acknowledged."""
        if self.kind == "LMOVE":
            count, self.item = len(target), len(target) + len(source)
            is_whole = len(source) >= SPARE and target + source == [b"%d" % n for n in range(self.item)]
        else:
            count = int(target or 0)
            is_whole = [source, target] == [b"%d" % -count, b"%d" % count]
        if not is_whole:
            raise Broken(f"half a transaction ({self.kind}): {self.source!r} holds {source}, {self.target!r} {target}")
        if not self.found <= count <= self.found + self.sent:
            raise Broken(f"{self.target!r} has {count} transfers: it had {self.found}, and {self.sent} were sent since")
        lost = self.acknowledged[count - self.found :]
        self.found, self.sent, self.acknowledged = count, 0, []
        return lost


class Run:
    def __init__(self, node: Node, interval_s: float | None, seed: int) -> None:
        self.node, self.interval_s, self.random = node, interval_s, random.Random(seed)
        kinds = ("MULTI", "EVAL", "LMOVE")
        self.pairs = [Pair(kinds[n % 3], b"a:%d:from" % n, b"b:%d:to" % n) for n in range(WRITERS * PAIRS)]
        self.old = {b"%c:%d:old%d" % (b"abc"[n % 3], n % 7, n): b"%d " % n * 9 for n in range(OLD_KEYS)}
        self.refusals: list[Refusal] = []
        self.acknowledged = self.lost = self.changes = 0

    def call(self, commands: list[list[bytes]]) -> list[Any]:
        replies = self.node.call(commands)
        if replies is None:
            raise Broken(f"the node does not answer {commands[0][0]!r}")
        if refusal := next((reply for reply in replies if isinstance(reply, Refusal)), None):
            raise Broken(f"the node refuses: {refusal.text!r}")
        return replies

    def start(self) -> None:
        self.node.start([])
        until("the node serves", lambda: self.node.call([[b"GET", b"absent"]]) == [None])

    def fill(self) -> None:
        self.call([*(pair.setup() for pair in self.pairs), *([b"SET", *entry] for entry in self.old.items())])
        time.sleep(self.interval_s + SLACK_S if self.interval_s else 0)

    def write(self, pairs: list[Pair], chance: random.Random) -> None:
        """Transfers until the node is gone."""
        with contextlib.suppress(OSError), contextlib.closing(Connection(self.node.port)) as connection:
            while not self.refusals:
                batch = [(pair, pair.transfer()) for pair in chance.choices(pairs, k=PIPELINE)]
                connection.send([command for _, commands in batch for command in commands])
                for pair, commands in batch:
                    replies = [connection.receive() for _ in commands]
                    self.refusals += [reply for reply in replies if isinstance(reply, Refusal)]
                    pair.acknowledged.append(time.monotonic())

    def regroup(self, chance: random.Random) -> None:
        """Changes rules until the node is gone, often before the last move has ended. A refusal does no harm."""
        with contextlib.suppress(OSError), contextlib.closing(Connection(self.node.port)) as connection:
            while True:
                connection.send([[*TOGETHER, chance.choice([b"ADD", b"REMOVE"]), chance.choice(RULES)]])
                self.changes += not isinstance(connection.receive(), Refusal)
                time.sleep(chance.uniform(0, 0.15))

    def is_moving(self) -> bool:
        return bool(json.loads(self.call([[*TOGETHER, b"PROGRESS"]])[0])["moving"])

    def judge(self) -> list[float]:
        """Reads all keys. Returns when the transfers that are lost were acknowledged."""
        values = self.call([command for pair in self.pairs for command in pair.reads()])
        lost = [at for n, pair in enumerate(self.pairs) for at in pair.judge(*values[2 * n : 2 * n + 2])]
        for (key, wanted), value in zip(self.old.items(), self.call([[b"MGET", *self.old]])[0], strict=True):
            if value != wanted:
                raise Broken(f"the old key {key!r} holds {value!r}")
        keys = Counter([*self.old, *(pair.source for pair in self.pairs)])
        keys.update(pair.target for pair in self.pairs if pair.found or pair.kind != "LMOVE")
        size, names = self.call([[b"DBSIZE"], [b"KEYS", b"*"]])
        lacking, extra = list(keys - Counter(names)), list(Counter(names) - keys)
        if lacking or extra or int(size) != len(keys):
            raise Broken(f"DBSIZE is {int(size)} of {len(keys)}; KEYS lacks {lacking[:5]}, and adds {extra[:5]}")
        return lost

    def crash(self, is_cut: bool, is_regrouping: bool) -> str:
        chances = [random.Random(self.random.random()) for _ in range(WRITERS + 1)]
        shares = [self.pairs[n * PAIRS : (n + 1) * PAIRS] for n in range(WRITERS)]
        writers = zip(shares, chances[:WRITERS], strict=True)
        threads = [threading.Thread(target=self.write, args=both, daemon=True) for both in writers]
        if is_regrouping:
            threads.append(threading.Thread(target=self.regroup, args=[chances[-1]], daemon=True))
        else:
            # With a rule left over, all transfers might be within one core.
            for rule in RULES:
                until("the move ends", lambda: not self.is_moving())
                self.node.call([[*TOGETHER, b"REMOVE", rule]])
            until("the move ends", lambda: not self.is_moving())
        for thread in threads:
            thread.start()
        until("all writers have a reply", lambda: all(any(pair.acknowledged for pair in share) for share in shares))
        time.sleep((self.interval_s + SLACK_S if self.interval_s else 0) + self.random.uniform(0.1, 0.7))
        was_moving = self.is_moving()
        if not all(thread.is_alive() for thread in threads):
            raise Broken(f"a client was refused, or has lost its connection or waited 5 s: {self.refusals[:1]}")
        crash_at = time.monotonic()
        if is_cut:
            # A machine without power sends nothing, so the node may not see its disk fail.
            self.node.signal(signal.SIGSTOP)
            self.node.image.order(EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH)
        self.node.kill()
        for thread in threads:
            thread.join()
        if is_cut:
            self.node.image.unmount()
            self.node.image.mount()
        self.start()
        acknowledged = sum(len(pair.acknowledged) for pair in self.pairs)
        lost = self.judge()
        oldest_s = max(0, crash_at - min(lost, default=crash_at))
        said = f"{len(lost)} of {acknowledged} acknowledged transfers lost"
        said += f", the oldest from {oldest_s:.3f} s before" if lost else ""
        if lost and (self.interval_s is None or oldest_s > self.interval_s + SLACK_S):
            raise Broken(said)
        self.acknowledged, self.lost = self.acknowledged + acknowledged, self.lost + len(lost)
        return said + ("; keys were moving" if was_moving else "")


def judge_all(arguments: argparse.Namespace, folder: Path, cleanup: contextlib.ExitStack) -> int:
    command = [arguments.node, "--cores", "2", "--oversubscribe", *storage_flags(arguments.fsync)]
    # Learning might bring the keys of the transfers to one core.
    command += ["--shards", str(SHARDS), "--http", "none", "--together-learning=false"]
    file = folder / "disk.img"
    cleanup.callback(file.unlink, missing_ok=True)
    image = Image(file, folder / "disk")
    node = Node(command, image, free_ports(1)[0], "none", folder / "node.log")
    for step in (image.unmount, node.kill):
        cleanup.callback(step)
    try:
        image.mount()
    except subprocess.CalledProcessError:
        print("skipped: this machine cannot mount an ext4 image")
        return SKIPPED
    run = Run(node, interval(arguments.fsync), arguments.seed)
    run.start()
    run.fill()
    for cut in range(arguments.cuts):
        for name, is_cut in (("cut", True), ("kill", False)):
            print(f"{name} {cut + 1}: {run.crash(is_cut, is_regrouping=cut % 2 == 1)}", flush=True)
    if b"panicked" in node.log.read_bytes():
        raise Broken("the node's log has a panic")
    said = f"{run.lost} of {run.acknowledged} transfers lost, {run.changes} requests to change a rule accepted"
    print(f"passed with --fsync {arguments.fsync}: {said}")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--node", required=True)
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--cuts", type=int, default=100)
    parser.add_argument("--fsync", default="always")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    interval(arguments.fsync)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="alone-", dir=arguments.folder)).resolve()
    try:
        with contextlib.ExitStack() as cleanup:
            code = judge_all(arguments, folder, cleanup)
    except (Broken, KeyboardInterrupt) as error:
        print(f"error: {str(error) or 'interrupted'}\nThe node's log is in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return code


if __name__ == "__main__":
    sys.exit(main())
