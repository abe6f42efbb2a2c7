"""A plugin for pytest that takes out the tests which are left out, and writes the outcome of each test to a file.

Each line of the file is an `Outcome`. A test is first written as failed, so it still counts if pytest dies.
"""

import dataclasses
import json
import os
import re
from pathlib import Path

import pytest
from outcomes import LeftOut, Outcome

LEFT_OUT = LeftOut(Path(os.environ["SUITE_LEFT_OUT"]))
# The tests that have failed or were skipped in one of their phases. The first such phase gives the cause.
DECIDED: set[str] = set()


def write(outcome: Outcome) -> None:
    with open(os.environ["SUITE_OUTCOMES"], "a") as file:
        print(json.dumps(dataclasses.asdict(outcome)), file=file)


def cause_of(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        text = report.longrepr[2].removeprefix("Skipped: ")
    elif crash := getattr(report.longrepr, "reprcrash", None):
        text = crash.message
    else:
        text = report.longreprtext.strip().rpartition("\n")[2]
    return " ".join(str(getattr(report, "wasxfail", "") or text).split())[:500]


def pytest_collectreport(report: pytest.CollectReport) -> None:
    """A file that is skipped as a whole counts with all its test functions."""
    if report.failed:
        write(Outcome(report.nodeid, "broken", f"cannot be loaded: {cause_of(report)}"))
    elif report.skipped:
        for name in re.findall(r"^\s*(?:async )?def (test_\w+)", Path(report.fspath).read_text(), re.MULTILINE):
            write(Outcome(f"{report.nodeid}::{name}", "skipped", cause_of(report)))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    chosen = items[:: int(os.environ["SUITE_EVERY"])]
    items.clear()
    for item in chosen:
        reason = (
            LEFT_OUT.reason("test", [item.nodeid])
            or LEFT_OUT.reason("mark", [mark.name for mark in item.iter_markers()])
            or LEFT_OUT.reason("fixture", getattr(item, "fixturenames", []))
        )
        if reason:
            write(Outcome(item.nodeid, "left out", reason))
        else:
            write(Outcome(item.nodeid, "failed", "pytest has ended before this test did"))
            items.append(item)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.nodeid in DECIDED:
        return
    if not report.passed:
        DECIDED.add(report.nodeid)
        write(Outcome(report.nodeid, "failed" if report.failed else "skipped", cause_of(report)))
    elif report.when == "teardown":
        write(Outcome(report.nodeid, "passed"))
