"""Runs the programs of docs/CONNECT.md and docs/FEED.md against nodes that start as in docs/CLUSTER.md.

All are read from the pages, and only their addresses are changed: to 127.0.0.1 and free ports.
`scripts/test-long examples` installs the clients, and sets GRIDKV_NODE and JEDIS_CLASSPATH.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
PATIENCE = 120


def block(page, heading, language):
    """The first fenced block of a language below a heading."""
    text = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
    return re.search(rf"```{language}\n(.*?)```", text, re.DOTALL)[1]


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


class Cluster:
    """The three nodes of the page, in the reader's working directory."""

    def __init__(self, folder):
        self.folder, self.nodes = folder, {}
        named = [f"{kind}{n}" for kind in ("700", "710", "900") for n in (1, 2, 3)]
        self.ports = dict(zip(named, free_ports(len(named)), strict=True))
        (folder / "bin").mkdir()
        (folder / "bin/gridkv-node").symlink_to(Path(os.environ["GRIDKV_NODE"]).resolve())
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("GRIDKV_")}
        self.env["PATH"] = f"{folder}/bin:{self.env['PATH']}"

    def run(self, *command, **more):
        subprocess.run(command, cwd=self.folder, env=self.env | more, check=True)

    def start(self, n):
        command = block("CLUSTER.md", "On one machine", "sh").removeprefix("n=1\n").replace("$n", str(n))
        command = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(self.ports[port[0]]), command)
        self.nodes[n] = subprocess.Popen(["bash", "-c", f"exec {command}"], cwd=self.folder, env=self.env)

    def until_ok(self):
        status = f"gridkv-node admin status --node 127.0.0.1:{self.ports['7001']} --tls ca.crt --password-file password"
        deadline = time.monotonic() + PATIENCE
        while True:
            said = subprocess.run(status.split(), cwd=self.folder, env=self.env, capture_output=True, check=False)
            if said.stdout.split()[:2] == [b"state", b"ok"]:
                return
            assert time.monotonic() < deadline, said
            time.sleep(0.1)

    def admit_cluster_clients(self):
        command = block("CONNECT.md", "Programs that know all nodes", "sh")
        command = command.replace("-h 10.0.0.1 -p 7379", f"-e -h 127.0.0.1 -p {self.ports['7001']}")
        assert re.findall(r"\d+\.\d+\.\d+\.\d+", command) == ["127.0.0.1"]
        self.run("bash", "-ec", command)

    def kill(self, n):
        self.nodes[n].kill()
        self.nodes[n].wait()

    def save(self, name, heading, language):
        """Writes an example to a file, with the addresses of these nodes."""
        code = block("CONNECT.md", heading, language)
        code = re.sub(r'10\.0\.0\.(\d)(:|", )7379', lambda it: f"127.0.0.1{it[2]}{self.ports['700' + it[1]]}", code)
        assert set(re.findall(r"\d+\.\d+\.\d+\.\d+", code)) == {"127.0.0.1"}
        (self.folder / name).write_text(code)


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    cluster.run("bash", "-ec", block("CLUSTER.md", "1. Make the secret and the password", "sh"))
    yield cluster
    for n in cluster.nodes:
        cluster.kill(n)


def python(cluster):
    cluster.save("app.py", "Python", "python")
    return [sys.executable, "-u", "app.py"]


def node(cluster):
    (cluster.folder / "node_modules").symlink_to(ROOT / "tests/clients/node/node_modules")
    cluster.save("app.mjs", "Node.js", "js")
    return ["node", "app.mjs"]


def go(cluster):
    for name in ("go.mod", "go.sum"):
        shutil.copy(ROOT / "tests/clients/go" / name, cluster.folder)
    cluster.save("app.go", "Go", "go")
    cluster.run("go", "build", "-o", "app", "app.go")
    return ["./app"]


def java(cluster):
    cluster.run("bash", "-ec", block("CONNECT.md", "Java", "sh"))
    cluster.save("App.java", "Java", "java")
    cluster.run("javac", "-cp", os.environ["JEDIS_CLASSPATH"], "App.java")
    return ["java", "-cp", os.environ["JEDIS_CLASSPATH"] + ":.", "App"]


def rust(cluster):
    package = '[workspace]\n[package]\nname = "app"\nedition = "2024"\n[[bin]]\nname = "app"\npath = "app.rs"\n'
    (cluster.folder / "Cargo.toml").write_text(package + block("CONNECT.md", "Rust", "toml"))
    cluster.save("app.rs", "Rust", "rust")
    cluster.run("cargo", "build", "--quiet", CARGO_TARGET_DIR=str(TARGET / "manual"))
    return [TARGET / "manual/debug/app"]


def lines(cluster, command):
    """What a program prints, line by line. It must end well, and in time."""
    with subprocess.Popen(command, cwd=cluster.folder, stdout=subprocess.PIPE, text=True) as program:
        timer = threading.Timer(PATIENCE, program.kill)
        timer.start()
        try:
            yield from program.stdout
            assert program.wait() == 0
        finally:
            timer.cancel()
            program.kill()


def test_the_plain_client_runs_a_transaction_over_two_shards(cluster):
    cluster.save("app.py", "Connect an application", "python")
    for n in (1, 2, 3):
        cluster.start(n)
    cluster.until_ok()
    assert list(lines(cluster, [sys.executable, "app.py"])) == ["[-1, 1]\n"]


@pytest.mark.parametrize("build", [python, node, go, java, rust])
def test_an_example_survives_the_loss_of_its_first_node_and_starts_without_it(cluster, build):
    command = build(cluster)
    for n in (1, 2, 3):
        cluster.start(n)
    cluster.until_ok()
    if build is not go:
        cluster.admit_cluster_clients()
    expected, printed = [f"{i} hello\n" for i in range(100)], []
    for line in lines(cluster, command):
        printed.append(line)
        if len(printed) == 10:
            cluster.kill(1)
    assert printed == expected
    assert list(lines(cluster, command)) == expected


def test_the_reader_of_the_change_feed_copies_the_strings(cluster):
    port = cluster.ports["7001"]
    command = f"gridkv-node --listen 127.0.0.1:{port} --backend memory --http none --cores 1"
    cluster.nodes[1] = subprocess.Popen(command.split(), env=cluster.env)
    db = redis.Redis("127.0.0.1", port, retry=Retry(ConstantBackoff(0.1), PATIENCE * 10))
    db.mset({"kept": "1", "deleted": "2"})
    db.delete("deleted")
    code = block("FEED.md", "From a Redis client", "python").replace("7379", str(port))
    assert list(lines(cluster, [sys.executable, "-c", code])) == ["{(0, b'kept'): b'1'}\n"]
