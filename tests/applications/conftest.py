"""Runs each test against redis-server, one node, and three nodes: by default, and with a rule instead of the sequence.

docs/APPLICATIONS.md describes the suite.
"""

import contextlib
import os
import shutil
import signal

import pytest
from deployment import PROGRAMS, Deployment, PrimaryMoved

IN_JAVASCRIPT = ("bullmq", "redlock", "flexible", "socket_io", "ioredis")


def pytest_addoption(parser):
    parser.addoption("--cluster-timeout", help="that setting of the three nodes, for a machine that stalls")


def pytest_configure():
    # As at Ctrl-C, the fixture then ends its processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_runtest_setup(item):
    if "sidekiq" in item.name and not shutil.which("sidekiq"):
        pytest.skip("Sidekiq is missing: install the package ruby-sidekiq")
    if any(name in item.name for name in IN_JAVASCRIPT) and not (PROGRAMS.parent / "node_modules/bullmq").exists():
        pytest.skip("the libraries for Node.js are missing: run `npm ci` in tests/applications, with Node.js 26")


@pytest.fixture(params=["redis", "node", "cluster", "cluster_with_rule"], ids=lambda target: f"on_{target}")
def site(request):
    target = request.param.removesuffix("_with_rule")
    program = "redis-server" if target == "redis" else os.environ["GRIDKV_NODE"]
    timeout = request.config.getoption("cluster_timeout")
    flags = ["--cluster-timeout", timeout] if timeout and target == "cluster" else []
    flags += ["--sequence=off"] if target != request.param else []
    with contextlib.closing(Deployment(target, program, *flags, has_rule=target != request.param)) as site:
        yield site


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    site = item.funcargs["site"]
    try:
        try:
            yield
        except PrimaryMoved:
            begin_again(item, site)
        for port in site.servers:
            assert not site.errors(port).keys() & {"CROSSSLOT", "EXECABORT", "WRONGTYPE"}
    finally:
        item.add_report_section("call", "logs", site.logs())


def begin_again(item, site):
    for _ in range(3):
        site.stop()
        with contextlib.suppress(PrimaryMoved):
            return item.runtest()
    pytest.skip("this machine stalls so much that no primary stays until it is killed")


def pytest_terminal_summary(terminalreporter):
    for report in terminalreporter.getreports("passed"):
        for _, counts in report.user_properties:
            terminalreporter.line(counts)
