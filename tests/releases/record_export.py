"""Records what `export --follow` of a release keeps in its target, as export/NAME.json. It needs redis-server.

    record_export.py NAME GRIDKV_NODE

The file has the commands that give each side its data, and the fields of the hash `gridkv:export`.
`tests/standalone/moving/back/safety.rs` continues from each file.
"""

import json
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

BEFORE = ["SET text a", "XADD log 1 f v", "XADD log 2 g w", "XGROUP CREATE log g 0"]
BEFORE += ["XREADGROUP GROUP g ann COUNT 1 STREAMS log >"]
# The target loses `due`, so this leaves a due key and a version in the ledger.
DUE, NEW = "RPUSH due a", "RPUSH new a"


def ask(port: str, line: str) -> list[str]:
    command = ["redis-cli", "-p", port, *line.split()]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()


def until(port: str, line: str, reply: str) -> None:
    deadline = time.monotonic() + 60
    while ask(port, line) != [reply]:
        assert time.monotonic() < deadline, line
        time.sleep(0.05)


def start(stack: ExitStack, *command: str) -> subprocess.Popen[bytes]:
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process


def record(stack: ExitStack, name: str, node: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        source, target = (str(it.getsockname()[1]) for it in (one, other))
    alone = ["--peer-listen", "none", "--http", "none", "--cores", "1", "--backend", "memory"]
    start(stack, node, "--listen", f"127.0.0.1:{source}", *alone)
    start(stack, "redis-server", "--bind", "127.0.0.1", "--port", target, "--save", "")
    until(source, "DBSIZE", "0")
    until(target, "DBSIZE", "0")
    for line in [*BEFORE, DUE]:
        ask(source, line)
    export = [node, "export", "--follow", "--from", f"127.0.0.1:{source}", "--into", f"127.0.0.1:{target}"]
    with ExitStack() as first:
        start(first, *export)
        until(target, "EXISTS text log due", "3")
    ask(target, "DEL due")
    # Without this right the export ends before it has copied the due key.
    for line in [DUE, NEW, "ACL SETUSER default -dumppart"]:
        ask(source, line)
    start(stack, *export).wait(60)
    fields = ask(target, "HGETALL gridkv:export")
    ledger = dict(sorted(zip(fields[::2], fields[1::2], strict=True)))
    sample = {"source": [*BEFORE, DUE, DUE, NEW], "target": [*BEFORE, NEW], "ledger": ledger}
    (Path(__file__).parent / "export" / f"{name}.json").write_text(json.dumps(sample, indent=2) + "\n")


if __name__ == "__main__":
    with ExitStack() as processes:
        record(processes, *sys.argv[1:])
