"""Clients that know only the Sentinel ports, through a failover. Redis with its Sentinels shows the right result."""

import contextlib
import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from deployment import PROGRAMS, ClientError, Deployment, Process, ask

# Where scripts/lib/applications.sh puts the clients that it builds or unpacks.
BUILT = Path(os.environ.get("SENTINEL_CLIENTS", "target/tools/sentinel-clients")).resolve()
NODE_MODULES = PROGRAMS.parent / "node_modules"
OLD_PREDIS, NEW_PREDIS = Path("/usr/share/php/Predis"), BUILT / "sid/usr/share/php/Predis"
GO_REDIS, REDIS_RS = BUILT / "go-redis", BUILT / "debug/sentinel-redis-rs"

# The program with its arguments, and what it needs: a file, or a command that succeeds.
CLIENTS: dict[str, tuple[list[str | Path], Path | list[str]]] = {
    "redis_py": (["sentinel_app.py", "redis"], PROGRAMS),
    "valkey_py": (["sentinel_app.py", "valkey"], PROGRAMS),
    "node_redis": (["sentinel_cache.js"], NODE_MODULES / "redis"),
    "ioredis": (["sentinel.js", "ioredis", "listening"], NODE_MODULES / "ioredis"),
    "iovalkey": (["sentinel.js", "iovalkey"], NODE_MODULES / "iovalkey"),
    "predis": (["sentinel_predis.php", OLD_PREDIS], OLD_PREDIS),
    "predis_of_sid": (["sentinel_predis.php", NEW_PREDIS], NEW_PREDIS),
    "phpredis": (["sentinel_phpredis.php"], ["php", "--ri", "redis"]),
    "redis_rb": (["sentinel_app.rb"], ["ruby", "-rsidekiq", "-rredis", "-e1"]),
    "redis_client": (["sentinel_client.rb"], ["ruby", "-rredis_client", "-e1"]),
    "perl": (["sentinel.pl", "Redis"], ["perl", "-MRedis", "-e1"]),
    "perl_fast": (["sentinel.pl", "Redis::Fast"], ["perl", "-MRedis::Fast", "-e1"]),
    "go_redis": ([GO_REDIS], GO_REDIS),
    "go_redis_routing": ([GO_REDIS, "routing"], GO_REDIS),
    "redis_rs": ([REDIS_RS], REDIS_RS),
}
WITHOUT_PROGRAM = [
    pytest.param(name, marks=pytest.mark.skip(reason=f"{name} needs {registry}, from which the scripts do not install"))
    for name, registry in [("Jedis", "Maven Central"), ("Lettuce", "Maven Central"), ("StackExchange.Redis", "NuGet")]
]


@pytest.fixture(params=["redis", "auto", "standalone"], ids=lambda mode: f"on_{mode}")
def site(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    if request.param == "redis":
        site = Deployment("replicas", "redis-server", has_sentinels=True)
    else:
        timeout = request.config.getoption("cluster_timeout")
        flags = ["--server-mode", request.param, *(["--cluster-timeout", timeout] if timeout else [])]
        site = Deployment("cluster", os.environ["GRIDKV_NODE"], *flags, has_sentinels=True)
    with contextlib.closing(site):
        yield site


def connect(site: Deployment, library: str) -> Process:
    """Starts the servers for the first client."""
    (program, *arguments), needs = CLIENTS[library]
    if str(program).endswith(".php") and not shutil.which("php"):
        pytest.skip(f"{library} needs PHP: install the package php-cli")
    if isinstance(needs, Path):
        if not needs.exists():
            pytest.skip(f"{library} is not installed: there is no {needs}")
    elif not shutil.which(needs[0]) or subprocess.run(needs, check=False, capture_output=True).returncode:
        pytest.skip(f"{library} is not installed: `{' '.join(needs)}` fails")
    if not site.servers:
        site.start()
    return site.client(str(program), 0, *map(str, arguments))


def attempt(client: Process, function: str, *arguments: str) -> object:
    """None after an error."""
    with contextlib.suppress(ClientError):
        return client.call(function, *arguments)
    return None


@pytest.mark.parametrize("library", [*CLIENTS, *WITHOUT_PROGRAM])
def test_a_client_writes_and_reads_a_replica_through_a_failover(
    site: Deployment, library: str, record_property: Callable[[str, str], None]
) -> None:
    client, names, acknowledged = connect(site, library), map(str, itertools.count()), set()

    def write() -> bool:
        if attempt(client, "write", name := next(names)):
            acknowledged.add(name)
        return name in acknowledged

    assert client.call("count") == 0
    assert all(write() for _ in range(50))
    site.until("a replica has the writes", lambda: client.call("count") == 50)

    site.kill_master()
    killed = time.monotonic()
    site.until("the client writes again", write)
    record_property("pause", f"{library} went on after {time.monotonic() - killed:.2f} s on the {site.target}")
    site.until("it has written more", lambda: write() and len(acknowledged) >= 100, pause=0.005)
    written = ask(site.master(), "LRANGE", "written", "0", "-1")
    assert acknowledged <= set(written)
    site.until("the client reads again", lambda: attempt(client, "count") == len(written))

    # Its list still has the dead Sentinel.
    assert connect(site, library).call("write", "late") == len(written) + 1


def test_the_cache_of_node_redis_is_right_through_a_failover(site: Deployment) -> None:
    client = connect(site, "node_redis")
    # So many that each node is the primary of some.
    keys = list(map(str, range(20)))

    def is_cached(value: str) -> bool:
        hits = client.call("hits")
        return {attempt(client, "get", key) for key in keys} == {value} and client.call("hits") == hits + len(keys)

    def check_cache() -> None:
        for value in "abc":
            for key in keys:
                ask(site.master(), "SET", key, "foreign")
            site.until("the cache has the writes of another client", lambda: is_cached("foreign"))
            assert {client.call("set_and_get", key, value) for key in keys} == {value}
        site.until("the cache has the client's own writes", lambda: is_cached("c"))

    check_cache()
    site.kill_master()
    site.until("their shards take writes", lambda: all(attempt(client, "set_and_get", f"{{{it}}}", "1") for it in keys))
    check_cache()


@pytest.mark.parametrize("site", ["standalone"], indirect=True)
@pytest.mark.parametrize("library", ["node_redis", "ioredis", "go_redis"])
def test_a_listening_client_leaves_a_drained_master(site: Deployment, library: str) -> None:
    """No connection breaks, so only an event can tell the client."""
    client = connect(site, library)
    client.call("write", "before")
    old = site.master()
    # Members are numbered in the order of their start.
    assert ask(old, "CLUSTER", "GRIDKV", "DRAIN", str(list(site.servers).index(old) + 1)) == "OK"

    def has_left() -> bool:
        attempt(client, "write", "after")
        return any("cmd=rpush" in ask(port, "CLIENT", "LIST") for port in site.servers if port != old)

    site.until("the client writes to another node", has_left)
