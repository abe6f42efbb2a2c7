"""huey, with results and its scheduler."""

# mypy: disable-error-code="import-not-found"

from harness import URL, perform, serve
from huey import RedisHuey

huey = RedisHuey("jobs", url=URL)
job = huey.task()(perform)
power = huey.task()(pow)


def enqueue(name: str) -> None:
    job(name)


def enqueue_delayed(name: str) -> None:
    job.schedule((name,), delay=1)


def enqueue_flaky(name: str) -> None:
    job(name, retries=1)


def sum_of_squares(numbers: list[int]) -> object:
    return sum(power.map((number, 2) for number in numbers).get(blocking=True))


if __name__ == "__main__":
    serve(enqueue, enqueue_delayed, enqueue_flaky, sum_of_squares)
