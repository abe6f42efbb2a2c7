"""Records the names that the programs of a release offer, and checks that later programs still offer them.

    names.py record PROGRAM_DIR     writes promised/names.txt and promised/printed.toml
    names.py check PROGRAM_DIR      exits with 1, and lists what is gone

A line of names.txt is a kind and a name. A command line is checked by trying it, because `--help` need not show every
flag and value. All other kinds are checked by asking a running node.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

PROGRAMS = ("gridkv-node", "gridkv-bench")
NAMES = Path(__file__).parent / "promised/names.txt"
PRINTED = NAMES.with_name("printed.toml")
PATIENCE_S = 60
# An option's entry in `--help`, with its description.
OPTION = re.compile(r"^ {2}(?:(-\w), | {4})(--[\w-]+)(.*?)(?=^ {2}(?:-\w, | {4})--|^\S|\Z)", re.MULTILINE | re.DOTALL)


def run(programs: Path, words: list[str], variables: dict[str, str] | None = None) -> tuple[int, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("GRIDKV_")}
    done = subprocess.run(
        [programs / words[0], *words[1:]],
        env={**inherited, "NO_COLOR": "1", **(variables or {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    return done.returncode, done.stdout


def names_in_help(programs: Path, command: list[str]) -> Iterator[str]:
    """Subcommands, flags with their defaults and possible values, and environment variables."""
    _, text = run(programs, [*command, "--help"])
    start = " ".join(command)
    yield f"line {start}"
    for short, long, description in OPTION.findall(text):
        if long in ("--help", "--version"):
            continue
        listed = re.findall(r"^\s+- ([\w-]+)(?::|$)", description, re.MULTILINE)
        description = " ".join(description.split())
        for values in re.findall(r"\[(?:default|possible values): ([^\]]+)\]", description):
            listed += values.split(", ")
        yield from (f"line {start} {flag}" for flag in (short, long) if flag)
        yield from (f"line {start} {long}={value}" for value in listed if " " not in value)
        yield from (f"variable {start} {name}" for name in re.findall(r"\[env: (\w+)", description))
    if commands := re.search(r"^Commands:\n(.*?)\n\n", text, re.MULTILINE | re.DOTALL):
        for name in re.findall(r"^ {2}([\w-]+)", commands[1], re.MULTILINE):
            if name != "help":
                yield from names_in_help(programs, [*command, name])
    if command[-1] == "chaos":
        yield from (f"line {start} {fault}" for fault in re.findall(r"^ {10}([a-z-]+) {2,}[A-Z]", text, re.MULTILINE))


def is_taken(programs: Path, line: str) -> bool:
    """Whether the parser gets past the words of `line`. With `--help` behind them nothing is run."""
    words = line.split()
    # An empty value keeps a flag from taking `--help` as its value. A parser that complains of it knows the flag.
    is_bare = words[-1].startswith("-") and "=" not in words[-1]
    code, text = run(programs, [*words[:-1], words[-1] + ("=" if is_bare else ""), "--help"])
    return code == 0 or (is_bare and bool(re.search("(invalid|unexpected) value '' for|a value is required", text)))


class Client:
    def __init__(self, port: int) -> None:
        self.stream = socket.create_connection(("127.0.0.1", port), PATIENCE_S).makefile("rwb")

    def call(self, line: str) -> Any:
        self.stream.write(f"{line}\r\n".encode())
        self.stream.flush()
        return self.reply()

    def reply(self) -> Any:
        line = self.stream.readline().decode().rstrip("\r\n")
        if line[0] == "*":
            return [self.reply() for _ in range(int(line[1:]))]
        if line[0] == "$" and line != "$-1":
            return self.stream.read(int(line[1:]) + 2)[:-2].decode()
        return line


def page(port: int, path: str) -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    connection.request("GET", path)
    response = connection.getresponse()
    return response.status, response.read().decode()


@contextmanager
def node(programs: Path, flags: list[str]) -> Iterator[tuple[Client, int]]:
    """A node that is ready: a client of it, and its HTTP port."""
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "log")
        addresses = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--cores", "1", "--dir", f"{folder}/data"]
        with log.open("w") as output:
            process = subprocess.Popen([programs / "gridkv-node", *addresses, *flags], stderr=output)
        try:
            deadline = time.monotonic() + PATIENCE_S
            while True:
                ports = dict(re.findall(r'\b(listen|http)="?127\.0\.0\.1:(\d+)', log.read_text()))
                if len(ports) == 2 and page(int(ports["http"]), "/readyz")[0] == 200:
                    break
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"error: a node with {' '.join(flags)} did not get ready:\n{log.read_text()}")
                time.sleep(0.02)
            yield Client(int(ports["listen"])), int(ports["http"])
        finally:
            process.kill()
            process.wait()


def keys_of(value: Any, prefix: str) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{prefix}.{key}"
            yield from keys_of(inner, f"{prefix}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from keys_of(inner, prefix)


def names_of_node(client: Client, http: int) -> Iterator[str]:
    # Some metrics have a sample only after a call, a failed call and a refused one.
    for line in ("SET key text EX 1000", "GET key", "INCR key", "GET"):
        client.call(line)
    commands = client.call("COMMAND LIST")
    yield from (f"command {name}" for name in commands)
    for line in client.call("DEBUG HELP")[1:]:
        yield from (f"command debug|{name.lower()}" for name in re.findall(r"^[A-Z-]+", line))
    for name in re.findall(r"(?:GRIDKV|\|) ([A-Z-]+)", client.call("CLUSTER GRIDKV HELP")):
        yield f"command cluster|gridkv|{name.lower()}"
    for name in ("STATUS", "MEMBERS", "SHARDS"):
        if not (reply := client.call(f"CLUSTER GRIDKV {name}")).startswith("-"):
            yield from keys_of(json.loads(reply), f"json {name.lower()}")
    yield from (f"setting {name}" for name in client.call("CONFIG GET *")[::2])
    for name in re.findall(r"^(\w+):", client.call("INFO everything"), re.MULTILINE):
        if not name.startswith(("cmdstat_", "errorstat_", "latency_percentiles_")):
            yield f"info {name}"
    for path in ["/", *re.findall(r'href="(/[^"]*)"', page(http, "/")[1])]:
        if page(http, path)[0] != 404:
            yield f"route {path}"
    metrics = page(http, "/metrics")[1]
    yield from (f"metric {name} {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", metrics, re.MULTILINE))
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", metrics, re.MULTILINE):
        yield f"labels {name} {','.join(re.findall(r'([a-z_]+)=', labels))}"


def offered(programs: Path) -> set[str]:
    names = {name for program in PROGRAMS for name in names_in_help(programs, [program])}
    for flags in (["--peer-listen", "127.0.0.1:0"], ["--peer-listen", "none", "--backend", "file"]):
        with node(programs, flags) as (client, http):
            names.update(names_of_node(client, http))
    return names


def refused_settings(programs: Path) -> Iterator[str]:
    """What a node refuses of the settings that a release printed: as a file, and as environment variables."""
    code, text = run(programs, ["gridkv-node", "--config", str(PRINTED), "--print-config"])
    if code:
        yield f"the file {PRINTED.name}: {text.strip()}"
    for name, typed in re.findall(r'^(\w+) = "?(.*?)"? +#', PRINTED.read_text(), re.MULTILINE):
        variable = f"GRIDKV_{name.upper()}"
        code, text = run(programs, ["gridkv-node", "--print-config"], {variable: typed})
        if code or f"environment: {variable}" not in text:
            yield f"variable {variable}={typed}"


def record(programs: Path) -> None:
    names = [name for name in sorted(offered(programs)) if not name.startswith("line ") or is_taken(programs, name[5:])]
    NAMES.write_text("".join(f"{name}\n" for name in names))
    PRINTED.write_text(run(programs, ["gridkv-node", "--print-config"])[1])


def check(programs: Path) -> None:
    now, names = offered(programs), NAMES.read_text().splitlines()
    missing = [name for name in names if name not in now]
    gone = [name for name in missing if not (name.startswith("line ") and is_taken(programs, name[5:]))]
    gone += refused_settings(programs)
    print(f"{len(names)} names, {len(gone)} gone")
    if gone:
        advice = "keep them, or give CHANGELOG.md an upgrade step and take them out of tests/releases/promised/"
        sys.exit("\n  ".join([f"error: the last release promised these; {advice}:", *gone]))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", programs]:
            record(Path(programs))
        case ["check", programs]:
            check(Path(programs))
        case _:
            sys.exit(__doc__)
