"""Measures the latency of GET and SET at half of each server's own peak rate, and prints it as JSON.

The load tool polls while it keeps a fixed rate, so it gets a CPU of its own, and all servers share another one. The
servers take their rounds in turn, first for the peak and then for the latency. All figures are medians of the rounds.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
from typing import Any

from deployment import PATIENCE, Deployment


def load(site: Deployment, cpu: int, *flags: str) -> dict[str, Any]:
    """One run of `gridkv-bench resp`. The clients of a cluster use all nodes, and those of Valkey its primary."""
    ports = site.servers if site.target == "cluster" else [site.front]
    addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
    command = ["taskset", "-c", str(cpu), "gridkv-bench", "resp", "--addr", addresses, "--json", "--quiet", *flags]
    report: dict[str, Any] = json.loads(subprocess.check_output(command, timeout=PATIENCE))
    if report["errors"] or report["misses"]:
        raise SystemExit(f"error: requests have failed: {report}")
    return report


def measure(sites: dict[str, Deployment], cpu: int, operation: str, given: argparse.Namespace) -> list[dict[str, Any]]:
    usual = ["--mix", operation, "--keys", given.keys, "--no-load", "--warmup", "100ms"]

    def in_turn(flags: dict[str, list[str]]) -> dict[str, list[dict[str, Any]]]:
        reports: dict[str, list[dict[str, Any]]] = {server: [] for server in sites}
        for _ in range(given.rounds):
            for server, site in sites.items():
                reports[server].append(load(site, cpu, *usual, *flags[server]))
        return reports

    closed = in_turn({server: ["--seconds", given.peak_seconds] for server in sites})
    peaks = {server: statistics.median(it["per_second"] for it in reports) for server, reports in closed.items()}
    paced = in_turn({server: ["--seconds", given.seconds, "--rate", f"{it / 2:.0f}"] for server, it in peaks.items()})
    rows = []
    for server, reports in paced.items():
        rounds = [it | it["kinds"][operation] for it in reports]
        names = ("per_second", "p50_us", "p99_us", "p999_us", "generator_pause_us")
        figures = {name: statistics.median(it[name] for it in rounds) for name in names}
        nodes = len(sites[server].servers)
        rows.append({"nodes": nodes, "operation": operation, "server": server, "peak": peaks[server]} | figures)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node", help="an optimised gridkv-node; gridkv-bench and valkey-server must be in the PATH")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peak-seconds", default="500ms", help="length of a round at the peak rate")
    parser.add_argument("--seconds", default="1s", help="length of a round at half of that rate")
    parser.add_argument("--keys", default="100k")
    parser.add_argument("--json", action="store_true", help="has no effect, since there is no other format")
    given = parser.parse_args()
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        parser.error("this needs two CPUs")
    # The servers inherit this CPU.
    os.sched_setaffinity(0, cpus[:1])
    rows = []
    for ours, theirs in (("node", "redis"), ("cluster", "replicas")):
        sites = {"gridkv": Deployment(ours, given.node), "valkey": Deployment(theirs, "valkey-server")}
        with contextlib.ExitStack() as stack:
            for site in sites.values():
                stack.callback(site.close)
            for site in sites.values():
                site.start()
                load(site, cpus[1], "--keys", given.keys, "--load", "--requests", "1")
            for operation in ("get", "set"):
                rows += measure(sites, cpus[1], operation, given)
    print(json.dumps(rows))


if __name__ == "__main__":
    main()
