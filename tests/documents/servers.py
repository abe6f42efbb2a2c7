"""The servers that measure.py measures, and the data that it gives them."""

import contextlib
import itertools
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis

Word = bytes | str | int
Command = Sequence[Word]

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
    own += ["--backend", "memory"]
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


def fill_products(node: Server, count: int) -> None:
    """Ten products share a batch, and all have the word `boots`."""
    node.call("FT.CREATE", "shop", "PREFIX", 1, "p:", "SCHEMA", "name", "TEXT", "batch", "TAG", "price", "NUMERIC")
    fields = (
        f"p:{n} name boots,w{n % 9973},m{n} batch b{n % (count // 10)} price {n * 7919 % count}" for n in range(count)
    )
    node.run(["HSET", *line.split()] for line in fields)
    node.rest()
