"""Celery, with the server as broker and as store of results."""

# mypy: disable-error-code="import-not-found,untyped-decorator"

from typing import Any

from celery import Celery, chord, signals
from harness import URL, perform, record, serve

app = Celery("celery_app", broker=URL, backend=URL)


@signals.task_received.connect
def note_arrival(request: Any, **_: object) -> None:
    if request.name == job.name:
        record("received", request.args[0])


@app.task(autoretry_for=[RuntimeError], default_retry_delay=0.1)
def job(name: str) -> None:
    perform(name)


@app.task
def square(number: int) -> int:
    return number * number


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(ignore_result=True)
def empty() -> None:
    record("done", "empty")


def enqueue(name: str) -> None:
    job.delay(name)


def enqueue_delayed(name: str) -> None:
    job.apply_async([name], countdown=0.2, priority=6)


def enqueue_flaky(name: str) -> None:
    job.delay(name)


def enqueue_empty(count: int) -> None:
    for _ in range(count):
        empty.delay()


def sum_of_squares(numbers: list[int]) -> object:
    return chord(square.s(number) for number in numbers)(total.s()).get()


def workers() -> int:
    return len(app.control.ping(timeout=10, limit=1))


if __name__ == "__main__":
    serve(enqueue, enqueue_delayed, enqueue_flaky, enqueue_empty, sum_of_squares, workers)
