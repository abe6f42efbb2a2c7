"""Counts the outcomes of a suite, and decides which tests are left out. It runs no test.

A file in left-out/ has reasons in brackets, each followed by its rules. A rule is a kind and a regular expression:

    test      the test's name; such a test does not run
    mark      one of its marks; the same
    fixture   one of its fixtures; the same
    skipped   the reason for which the suite has skipped it, or has expected it to fail
    failed    the cause of its failure

Any other test that is skipped counts as failed.
"""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

RULE_KINDS = ("test", "mark", "fixture", "skipped", "failed")
# The log has all failures.
FAILURES_PRINTED = 40


@dataclass(frozen=True)
class Outcome:
    """`broken` says that a file could not be loaded or pytest gave up. That fails the suite, whatever its share."""

    name: str
    verdict: Literal["passed", "failed", "skipped", "left out", "broken"]
    cause: str = ""


class LeftOut:
    """The rules of one file."""

    def __init__(self, file: Path) -> None:
        self.rules: list[tuple[str, re.Pattern[str], str]] = []
        reason = ""
        for line in file.read_text().splitlines() if file.exists() else []:
            if line.startswith("["):
                reason = line[1:-1]
            elif line and not line.startswith("#"):
                kind, pattern = line.split(maxsplit=1)
                if kind not in RULE_KINDS or not reason:
                    raise ValueError(f"{file}: '{line}' needs a reason above it, and one of {RULE_KINDS}")
                self.rules.append((kind, re.compile(pattern), reason))

    def reason(self, kind: str, texts: Iterable[str]) -> str | None:
        found = (why for text in texts for own, pattern, why in self.rules if own == kind and pattern.search(text))
        return next(found, None)

    def apply(self, outcome: Outcome) -> Outcome:
        if reason := self.reason(outcome.verdict, [outcome.cause]):
            return Outcome(outcome.name, "left out", reason)
        if outcome.verdict == "skipped":
            return Outcome(outcome.name, "failed", f"skipped without a listed reason: {outcome.cause}")
        return outcome


class Tally:
    """The outcomes of one suite. `needed` is the percentage that must pass, of the tests that are not left out."""

    def __init__(self, suite: str, outcomes: list[Outcome], needed: int | None) -> None:
        self.suite = suite
        self.needed = needed
        self.passed = sum(it.verdict == "passed" for it in outcomes)
        self.left_out = Counter(it.cause for it in outcomes if it.verdict == "left out")
        self.failures = [it for it in outcomes if it.verdict not in ("passed", "left out")]
        self.judged = self.passed + len(self.failures)

    def is_enough(self) -> bool:
        if not self.judged or any(it.verdict == "broken" for it in self.failures):
            return False
        return 100 * self.passed >= (self.needed or 0) * self.judged

    def summary(self) -> str:
        left_out = self.left_out.total()
        # Rounded down, so that a share below the threshold never prints as the threshold.
        share = f"{1000 * self.passed // self.judged / 10:5.1f} %" if self.judged else "no test"
        needed = f"of {self.needed} % needed" if self.needed else "(no threshold)"
        return (
            f"{self.suite:16}{self.judged + left_out:6} total {self.passed:6} passed {len(self.failures):6} failed "
            f"{left_out:6} left out  {share} {needed}{'' if self.is_enough() else '  FAILED'}"
        )

    def report(self, log: Path) -> None:
        lines = [f"{it.name}: {it.cause}" for it in self.failures]
        log.write_text("".join(f"{line}\n" for line in lines), errors="backslashreplace")
        for reason, count in self.left_out.most_common():
            print(f"  left out {count:5}  {reason}")
        for line in lines[:FAILURES_PRINTED]:
            print(f"  failed  {line[:260]}")
        if len(lines) > FAILURES_PRINTED:
            print(f"  All {len(lines)} failures are in {log}. The most, by file or family:")
            for group, count in Counter(it.name.split("::")[0] for it in self.failures).most_common(15):
                print(f"  {count:14}  {group}")
        print(self.summary(), flush=True)
