"""Replays answers that others have recorded: Redis Stack's searches and aggregations, and the cases of RFC 9535.

A reply must have the recorded rows, and a command that Redis refused must be refused. Only what Redis leaves open may
differ: the order of unsorted rows, of fields and of TOLIST, which rows an unsorted LIMIT takes, the first number of an
aggregation, the text of an error, and the last digits of a distance or of another computed number.
"""

import gzip
import json
import math
import pickle
import runpy
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn

import redis
from outcomes import Outcome

# The fields of a document or of a group. The key and the sort key of a search are among them.
Row = dict[bytes, Any]
ANSWER_FILES = ("text-search", "aggregate", "expr")
SECONDS_FOR_A_REPLY = 60


class Server:
    """One connection with RESP2, whose replies no library has changed."""

    def __init__(self, host: str, port: int) -> None:
        pool = redis.ConnectionPool(host=host, port=port, protocol=2, socket_timeout=SECONDS_FOR_A_REPLY)
        self.connection: Any = pool.make_connection()

    def ask(self, *words: object) -> Any:
        """Returns an error reply as an exception."""
        self.connection.send_command(*words)
        try:
            return self.connection.read_response()
        except redis.ResponseError as error:
            return error

    def demand(self, *words: object) -> Any:
        reply = self.ask(*words)
        if isinstance(reply, Exception):
            raise reply
        return reply


class PlainUnpickler(pickle.Unpickler):
    """Loads only lists, strings and the like, so that a file cannot run code."""

    def find_class(self, module: str, name: str) -> NoReturn:
        raise pickle.UnpicklingError(f"the recorded answers name the class {module}.{name}")


def read_answers(folder: Path) -> Iterator[dict[str, Any]]:
    for name in ANSWER_FILES:
        with gzip.open(folder / f"{name}-answers.pickle.gz") as file:
            content = PlainUnpickler(file).load()
        yield from content["answers"] if isinstance(content, dict) else content


def load_data_set(server: Server, makers: dict[str, Any], name: str, key_type: str, schema: str) -> None:
    """`makers` are the names that data_sets.py defines."""
    is_text = name in makers["TEXT_DATASETS"]
    data_sets = makers["compute_text_data_sets"](name, schema_type=schema) if is_text else makers["compute_data_sets"]()
    server.demand("FLUSHALL")
    for command in data_sets[name][f"{key_type} creates"]:
        server.demand(*command.split())
    for key, fields in data_sets[name][f"{key_type} sets"]:
        if key_type == "hash":
            server.demand("HSET", key, *(word for pair in fields.items() for word in pair))
        else:
            server.demand("JSON.SET", key, "$", json.dumps(fields))
    deadline = time.monotonic() + SECONDS_FOR_A_REPLY
    while int(fields_of(server.demand("FT.INFO", f"{key_type}_idx1"))[b"indexing"]):
        if time.monotonic() > deadline:
            raise redis.ResponseError("the index is not built in time")
        time.sleep(0.01)


def fields_of(pairs: list[Any]) -> Row:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def rows_of(words: list[str], reply: list[Any]) -> list[Row]:
    if words[0] == "FT.AGGREGATE":
        return [fields_of(row) for row in reply[1:]]
    width = 3 if "WITHSORTKEYS" in words else 2
    hits = (reply[at : at + width] for at in range(1, len(reply), width))
    return [fields_of(fields) | {b"(key)": key, b"(sort key)": sort_key} for key, *sort_key, fields in hits]


def is_same_value(recorded: Any, got: Any) -> bool:
    if recorded == got:
        return True
    if isinstance(recorded, list) and isinstance(got, list):
        return sorted(recorded, key=repr) == sorted(got, key=repr)
    if not isinstance(recorded, bytes) or not isinstance(got, bytes):
        return False
    try:
        left, right = float(recorded), float(got)
    except ValueError:
        return False
    if math.isnan(left) or math.isnan(right):
        return math.isnan(left) and math.isnan(right)
    if left.is_integer() and right.is_integer():
        return left == right
    # Distances are sums of 32-bit numbers, in an order that each server chooses.
    return math.isclose(left, right, rel_tol=1e-6, abs_tol=1e-6)


def is_same_row(recorded: Row, got: Row) -> bool:
    return recorded.keys() == got.keys() and all(is_same_value(value, got[name]) for name, value in recorded.items())


def missing_row(recorded: list[Row], got: list[Row]) -> Row | None:
    """The first recorded row that has no partner of its own."""
    rest = list(got)
    for row in recorded:
        partner = next((at for at, other in enumerate(rest) if is_same_row(row, other)), None)
        if partner is None:
            return row
        del rest[partner]
    return None


def without_limit(words: list[str], command: list[Any]) -> list[Any]:
    if "LIMIT" in words:
        at = words.index("LIMIT")
        return [*command[: at + 1], 0, 10_000, *command[at + 3 :]]
    return [*command, "LIMIT", 0, 10_000] if words[0] == "FT.SEARCH" else command


def difference(server: Server, answer: dict[str, Any]) -> str | None:
    command, recorded = answer["cmd"], answer["result"]
    reply = server.ask(*command)
    if isinstance(reply, Exception):
        return None if answer["exception"] else f"refused: {reply}"
    if answer["exception"]:
        return "Redis refuses this, but the server answers"
    words = [str(word).upper() for word in command]
    try:
        wanted, got = rows_of(words, recorded), rows_of(words, reply)
    except (TypeError, ValueError):
        return f"the reply has another shape: {reply!r:.300}"
    if words[0] == "FT.SEARCH" and reply[:1] != recorded[:1]:
        return f"the total is {reply[:1]}, not {recorded[:1]}"
    if len(got) != len(wanted):
        return f"{len(got)} rows, not {len(wanted)}"
    if "SORTBY" in words:
        pairs = zip(wanted, got, strict=True)
        return next((f"{right} stands for {left}" for left, right in pairs if not is_same_row(left, right)), None)
    row = missing_row(wanted, got)
    if row is not None and (whole := without_limit(words, command)) != command:
        everything = rows_of(words, server.demand(*whole))
        if missing_row(got, everything) is None:
            row = missing_row(wanted, everything)
    return None if row is None else f"{row} is missing; the first row is {got[0]}"


def replay(server: Server, folder: Path, command: str, only: str, every: int) -> Iterator[Outcome]:
    """Replays the answers to one command. `folder` is valkey-search's integration/compatibility."""
    makers = runpy.run_path(str(folder / "data_sets.py"))
    chosen = []
    for answer in read_answers(folder):
        if answer["cmd"][0].upper() == command:
            data_set = answer["data_set_name"], answer["key_type"], answer.get("schema_type", "default")
            words = " ".join(word if str(word).isalnum() else repr(word) for word in answer["cmd"][1:])
            name = f"{answer['testname'].partition('[')[0]}::{'/'.join(data_set)} {words}"
            if only in name:
                chosen.append((name, data_set, answer))
    loaded, trouble = None, None
    for name, data_set, answer in sorted(chosen[::every], key=lambda it: it[1]):
        if "result" not in answer:
            yield Outcome(name, "left out", "no answer of Redis is recorded")
            continue
        if data_set != loaded:
            loaded, trouble = data_set, None
            try:
                load_data_set(server, makers, *data_set)
            except redis.ResponseError as error:
                trouble = f"its data cannot be loaded: {error}"
        cause = trouble or difference(server, answer)
        yield Outcome(name, "failed", cause[:1000]) if cause else Outcome(name, "passed")


def is_same_json(left: Any, right: Any) -> bool:
    """Python alone takes true for 1."""
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(is_same_json, left, right))
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(is_same_json(value, right[name]) for name, value in left.items())
    return isinstance(left, bool) == isinstance(right, bool) and bool(left == right)


def path_difference(server: Server, case: dict[str, Any]) -> str | None:
    stored = server.ask("JSON.SET", "document", "$", json.dumps(case.get("document", {})))
    if isinstance(stored, Exception):
        return f"its document cannot be stored: {stored}"
    reply = server.ask("JSON.GET", "document", case["selector"])
    if isinstance(reply, Exception):
        return None if case.get("invalid_selector") else f"refused: {reply}"
    if case.get("invalid_selector"):
        return "the path is invalid, but the server answers"
    allowed = case.get("results") or [case["result"]]
    is_allowed = reply is not None and any(is_same_json(it, json.loads(reply)) for it in allowed)
    return None if is_allowed else f"{reply!r}, not {json.dumps(allowed[0])}"


def replay_paths(server: Server, file: Path, only: str, every: int) -> Iterator[Outcome]:
    """`file` is the cts.json of the compliance suite."""
    cases = json.loads(file.read_text())["tests"]
    named = [(f"{case['name'].replace(', ', '::', 1)} {case['selector']!r}", case) for case in cases]
    for name, case in [it for it in named if only in it[0]][::every]:
        cause = path_difference(server, case)
        yield Outcome(name, "failed", cause) if cause else Outcome(name, "passed")
