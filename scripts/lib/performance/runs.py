"""Runs the commands of runs.ini, and keeps what each has printed in a file of its own.

A failed run leaves no result, and the others go on. The pages are written only from a whole set of results whose
timed runs are from one machine. Not here: reading those results, and the pages (pages.py).
"""

import argparse
import configparser
import contextlib
import json
import os
import platform
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pages

TOTAL_SECONDS = 30 * 60
RUN_SECONDS = 6 * 60
# Nine nodes on a lossy network may never settle on a slow machine. The page then says that it has no figures.
OPTIONAL = {"transports"}


def commands(is_smoke: bool) -> dict[str, str]:
    plan = configparser.ConfigParser(interpolation=None)
    plan.read(pages.HERE / "runs.ini")
    found = {}
    for name, text in plan["runs"].items():
        text = re.sub(r"@(\w+)", lambda word: plan["shared"][word[1]], text)
        found[name] = " ".join(re.sub(r"<(.*?)\|(.*?)>", r"\2" if is_smoke else r"\1", text).split())
    return found


def version(program: Path) -> str:
    return subprocess.check_output([program, "--version"], text=True).strip()


def machine(valkey: Path) -> dict[str, str | int]:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "processor": re.sub(r"\((R|TM)\)", "", models[0]) if models else platform.machine(),
        "cpus": len(os.sched_getaffinity(0)),
        "linux": ".".join(platform.release().split(".")[:2]),
        "valkey": re.findall(r"v=(\S+)", version(valkey))[0],
    }


def execute(command: str, programs: dict[str, Path], log: Path, seconds: float) -> str:
    """Returns what the command has printed, or the file of figures that it has written."""
    if not pages.row_pattern(command) and "--out " not in command:
        command += " --json"
    printed = log.with_suffix(".out")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, log.open("w") as errors, printed.open("w") as output:
        for name, program in programs.items():
            Path(folder, name).symlink_to(program)
        env = os.environ | {"PATH": f"{folder}:{os.environ['PATH']}", "DIR": folder, "NODE": f"{folder}/gridkv-node"}
        # The load tool would look for the node beside its own file.
        command = re.sub(r"gridkv-bench (?!embed|hitrate)\w+", r"\g<0> --node $NODE", command)
        child = subprocess.Popen(
            ["bash", "-c", command], cwd=pages.ROOT, env=env, stdout=output, stderr=errors, start_new_session=True
        )
        try:
            if code := child.wait(seconds):
                raise ValueError(f"exit code {code}")
        finally:
            # After SIGINT the tools stop their servers, and remove their network namespaces.
            for stop in (signal.SIGINT, signal.SIGKILL):
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(child.pid, stop)
                    child.wait(15)
        written = Path(folder, "figures.json")
        text = (written if written.exists() else printed).read_text().replace(folder, "$DIR")
    if skipped := re.search(r".*skipped:.*", text + log.read_text()):
        raise ValueError(skipped[0])
    return text


def measure(runs: dict[str, str], node: Path, bench: Path, results: Path, logs: Path) -> None:
    valkey = Path(os.environ["VALKEY_SERVER"])
    programs = {"gridkv-node": node, "gridkv-bench": bench, "valkey-server": valkey}
    # Valkey also stands in where a tool asks for Redis, so that the page has one rival.
    programs |= {f"redis-{part}": valkey.with_name(f"valkey-{part}") for part in ("server", "cli", "benchmark")}
    origin = {"machine": machine(valkey), "node": version(node)}
    for folder in (results, logs):
        folder.mkdir(parents=True, exist_ok=True)
    for name in runs:
        (results / f"{name}.json").unlink(missing_ok=True)
    deadline = time.monotonic() + TOTAL_SECONDS
    for nth, (name, command) in enumerate(runs.items(), 1):
        began, log = time.monotonic(), logs / f"{name}.log"
        if began >= deadline:
            print(f"The {TOTAL_SECONDS // 60} minutes are over.")
            return
        print(f"{nth:2}/{len(runs)} {name:22}", end="", flush=True)
        try:
            text = execute(command, programs, log, min(RUN_SECONDS, deadline - began))
            output = text if pages.row_pattern(command) else json.loads(text)
            pages.figures(command, output)
        except (ValueError, subprocess.TimeoutExpired) as error:
            print(f"FAILED: {error}", command, *log.read_text().splitlines()[-5:], f"see {log} and .out", sep="\n    ")
            continue
        seconds = round(time.monotonic() - began)
        result = origin | {"command": command, "seconds": seconds, "output": output}
        (results / f"{name}.json").write_text(json.dumps(result) + "\n")
        print(f"{seconds:4} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser("scripts/measure-performance", allow_abbrev=False)
    parser.add_argument("runs", nargs="*")
    parser.add_argument("--missing", action="store_true")
    parser.add_argument("--render", action="store_true")
    parser.add_argument("--smoke", nargs=3, type=lambda it: Path(it).resolve(), metavar=("NODE", "BENCH", "OUT"))
    given = parser.parse_args()
    target = pages.ROOT / os.environ["TARGET"]
    node, bench, out = given.smoke or (target / "release/gridkv-node", target / "release/gridkv-bench", pages.ROOT)
    if given.smoke and out == pages.ROOT:
        parser.error("--smoke must not replace the real pages; name another folder")
    plan, results = commands(bool(given.smoke)), out / pages.FOLDER
    for start in given.runs:
        if not any(name.startswith(start) for name in plan):
            parser.error(f"no run begins with '{start}'; these are all: {' '.join(plan)}")

    def missing() -> list[str]:
        return [name for name in plan if not (results / f"{name}.json").exists()]

    def is_outdated(name: str) -> bool:
        """Whether the result is of another command, or was timed on another machine."""
        result = json.loads((results / f"{name}.json").read_text())
        is_foreign = name not in pages.UNTIMED and result["machine"] != machine(Path(os.environ["VALKEY_SERVER"]))
        return bool(is_foreign or result["command"] != plan[name])

    if not given.render:
        names = [name for name in plan if not given.missing or name in missing() or is_outdated(name)]
        chosen = {name: plan[name] for name in names if name.startswith(tuple(given.runs) or "")}
        measure(chosen, node, bench, results, out / "logs" if given.smoke else target / "performance-logs")
    if set(missing()) - OPTIONAL:
        sys.exit(f"error: no page was written; --missing measures the runs without a result: {' '.join(missing())}")
    pages.write({file.stem: json.loads(file.read_text()) for file in results.glob("*.json") if file.stem in plan}, out)
    print(f"Wrote README.md, docs/PERFORMANCE.md and its charts in {out}")
    if missing():
        sys.exit(f"error: the page has no figures of {' '.join(missing())}; --missing tries again")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("\ninterrupted; --missing continues")
    except OSError as failure:
        sys.exit(f"error: {failure}")
