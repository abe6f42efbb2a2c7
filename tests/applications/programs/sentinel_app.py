"""redis-py, or the fork that the argument names, which asks the nodes as Sentinels."""

import importlib
import sys

from harness import SENTINELS, serve

library = importlib.import_module(sys.argv[1] if sys.argv[1:] else "redis")
sentinel = library.Sentinel([("127.0.0.1", port) for port in SENTINELS])
master, replica = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")


def write(name: str) -> int:
    return int(master.rpush("written", name))


def count() -> int:
    return int(replica.llen("written"))


serve(write, count)
