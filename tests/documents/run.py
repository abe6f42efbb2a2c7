"""Starts a server for each suite, runs the suite, and prints its tally.

scripts/test-documents installs what this needs, and its --help explains the options.
"""

import argparse
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import deployment  # type: ignore[import-not-found]
import recorded
import redis
from outcomes import LeftOut, Outcome, Tally

HERE = Path(__file__).resolve().parent
# Some tests wait for an index without a limit of their own.
SECONDS_FOR_A_TEST = 120


@dataclass(frozen=True)
class Suite:
    # Below the sources. pytest runs in this folder.
    folder: str
    # The percentage that must pass. A suite without one only informs.
    needed: int | None
    # The arguments of pytest, with {url} for the server. A suite without any is replayed.
    arguments: str = ""
    # The name of its file in left-out/.
    left_out: str = ""
    environment: str = "common"
    # The version of Redis that the node reports. The suites choose their tests by it, and left-out/ fits that choice.
    redis_version: str = "7.4.0"
    # The suite takes a server that reports a cluster for a Redis Cluster, and then tests its own client for that.
    needs_plain_server: bool = False


def of_redis_py(name: str, needed: int, redis_version: str = Suite.redis_version) -> Suite:
    arguments = f"tests/test_{name}.py --redis-url {{url}} --redis-mod-url {{url}}"
    return Suite("redis-py", needed, arguments, "redis-py", redis_version=redis_version, needs_plain_server=True)


FAKEREDIS_FILES = ("json", "json_arr_commands", "json_commands", "json_fpha", "json_keys", "bloomfilter")
SUITES = {
    "redis-py-json": of_redis_py("json", 98),
    "redis-py-bloom": of_redis_py("bloom", 98),
    # Below 8.0 these tests expect another default scorer, and skip the vectors of integers.
    "redis-py-search": of_redis_py("search", 95, redis_version="8.0.0"),
    "fakeredis": Suite(
        "fakeredis", None, "-m real " + " ".join(f"test/test_stack/test_{it}.py" for it in FAKEREDIS_FILES), "fakeredis"
    ),
    "redis-om": Suite("redis-om", 98, "tests_sync"),
    "redisvl": Suite("redisvl", 95, "tests/integration", "redisvl"),
    "langgraph": Suite("langgraph-redis", 98, "tests", "langgraph", environment="langgraph"),
    "langchain": Suite(
        "langchain-redis/libs/redis", 98, "tests/integration_tests", "langchain", environment="langgraph"
    ),
    "searches": Suite("valkey-search/integration/compatibility", 95),
    "aggregations": Suite("valkey-search/integration/compatibility", None),
    "jsonpath": Suite("jsonpath-cts", None),
}


@contextlib.contextmanager
def server_for(suite: Suite, options: argparse.Namespace, log: Path) -> Iterator[tuple[str, int]]:
    if options.on not in ("node", "cluster"):
        host, _, port = options.on.rpartition(":")
        yield socket.gethostbyname(host), int(port)
        return
    flags = list(options.node_flag)
    if not any(flag.startswith("--redis-version") for flag in flags):
        flags += ["--redis-version", suite.redis_version]
    if options.on == "node" and "TEST_CORES" not in os.environ:
        deployment.CORES = itertools.repeat("4")
    nodes = deployment.Deployment(options.on, options.program, *flags)
    try:
        nodes.start()
        yield "127.0.0.1", nodes.front
        if any(node.has_ended() for node in nodes.servers.values()):
            raise ChildProcessError(f"a node has ended; see {log}")
    finally:
        log.write_text(nodes.logs())
        nodes.close()


def run_pytest(suite: Suite, options: argparse.Namespace, host: str, port: int, log: Path) -> Iterator[Outcome]:
    url = f"redis://{host}:{port}"
    left_out = HERE / "left-out" / f"{suite.left_out}.txt"
    written = log.with_suffix(".jsonl")
    written.write_text("")
    # Nothing else is inherited, so that no test finds the key of a paid service, or a proxy.
    settings = {name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR", "LANG") if name in os.environ} | {
        "PYTHONPATH": f"{HERE / 'site'}:{HERE}",
        "PYTHONPYCACHEPREFIX": str(options.tools / "compiled"),
        "PYTHON_DOTENV_DISABLED": "1",
        "REDIS_URL": url,
        "REDIS_OM_URL": f"{url}?decode_responses=True",
        "SUITE_HOST": host,
        "SUITE_PORT": str(port),
        "SUITE_EVERY": str(options.every),
        "SUITE_LEFT_OUT": str(left_out),
        "SUITE_OUTCOMES": str(written),
    }
    command = [options.tools / suite.environment / "bin/python", "-m", "pytest", "-p", "pytest_outcomes"]
    command += ["-p", "no:cacheprovider", "-o", "addopts=", "-o", "log_cli=false", "--rootdir=.", "--tb=native", "-v"]
    command += ["--continue-on-collection-errors", f"--timeout={SECONDS_FOR_A_TEST}", "-k", options.only]
    command += suite.arguments.format(url=url).split()
    with log.open("w") as file:
        folder = options.tools / "sources" / suite.folder
        code = subprocess.run(command, cwd=folder, env=settings, stdout=file, stderr=file, check=False).returncode
    outcomes = (Outcome(**json.loads(line)) for line in written.read_text().splitlines())
    yield from map(LeftOut(left_out).apply, {outcome.name: outcome for outcome in outcomes}.values())
    # These codes say that all tests have passed, that some have failed, and that none was chosen.
    if code not in (0, 1, 5):
        yield Outcome("pytest", "broken", f"has ended with the code {code}; see {log}")


def run_suite(name: str, options: argparse.Namespace, log: Path) -> Iterator[Outcome]:
    suite = SUITES[name]
    folder = options.tools / "sources" / suite.folder
    with server_for(suite, options, log.with_suffix(".nodes")) as (host, port):
        server = recorded.Server(host, port)
        lines = server.demand("INFO").decode().splitlines()
        reported = dict(line.split(":", 1) for line in lines if ":" in line)
        is_cluster = reported.get("cluster_enabled") == "1"
        mode = "a Redis Cluster" if is_cluster else "one server"
        print(f"\n==== {name} on {options.on}, which reports Redis {reported['redis_version']} and {mode}", flush=True)
        if suite.needs_plain_server and is_cluster:
            yield Outcome(name, "broken", "this suite needs a node with --server-mode standalone")
        elif suite.arguments:
            yield from run_pytest(suite, options, host, port, log)
        elif name == "jsonpath":
            yield from recorded.replay_paths(server, folder / "cts.json", options.only, options.every)
        else:
            command = "FT.SEARCH" if name == "searches" else "FT.AGGREGATE"
            yield from recorded.replay(server, folder, command, options.only, options.every)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/test-documents")
    parser.add_argument("suites", nargs="+", choices=SUITES)
    parser.add_argument("--on", default="node")
    parser.add_argument("-k", dest="only", default="")
    parser.add_argument("--every", type=int, default=1)
    parser.add_argument("--node-flag", action="append", default=[])
    parser.add_argument("--program", required=True)
    parser.add_argument("--tools", type=Path, required=True)
    parser.add_argument("--logs", type=Path, required=True)
    options = parser.parse_args()
    if options.every < 1:
        parser.error("--every takes a number from 1 on")
    if options.on in ("node", "cluster"):
        if not os.access(options.program, os.X_OK):
            parser.error(f"there is no {options.program}; run 'scripts/test build' first, or set GRIDKV_NODE")
    elif ":" not in options.on or not options.on.rpartition(":")[2].isdigit():
        parser.error("--on takes node, cluster or HOST:PORT")
    options.tools, options.logs = options.tools.absolute(), options.logs.absolute()
    return options


def main() -> int:
    options = parse_options()
    # The nodes have sessions of their own, so only an exception here ends them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.logs.mkdir(parents=True, exist_ok=True)
    tallies = []
    for name in options.suites:
        log = options.logs / f"{name}-on-{options.on if options.on in ('node', 'cluster') else 'address'}.log"
        outcomes: list[Outcome] = []
        try:
            outcomes.extend(run_suite(name, options, log))
        except (redis.RedisError, OSError) as error:
            outcomes.insert(0, Outcome("the server", "broken", str(error)))
        tallies.append(Tally(name, outcomes, SUITES[name].needed))
        tallies[-1].report(log.with_suffix(".failures"))
    print(f"\n==== all suites on {options.on}; the logs are in {options.logs}")
    print("\n".join(tally.summary() for tally in tallies))
    return 0 if all(tally.is_enough() for tally in tallies) else 1


if __name__ == "__main__":
    sys.exit(main())
