"""RQ. The worker reads this module as its settings, too."""

# mypy: disable-error-code="import-not-found"

from datetime import timedelta

from harness import URL, perform, record, serve
from redis import Redis
from rq import Queue, Retry, Worker, get_current_job

REDIS_URL = URL
queue = Queue(connection=Redis.from_url(URL))


def total() -> object:
    return sum(job.return_value() for job in get_current_job().fetch_dependencies())


def enqueue(name: str) -> None:
    queue.enqueue(perform, name, job_id=name)


def enqueue_delayed(name: str) -> None:
    queue.enqueue_in(timedelta(seconds=1), perform, name)


def enqueue_flaky(name: str) -> None:
    queue.enqueue(perform, name, retry=Retry(max=1))


def enqueue_empty(count: int) -> None:
    for _ in range(count):
        queue.enqueue(record, "done", "empty")


def sum_of_squares(numbers: list[int]) -> object:
    job = queue.enqueue("rq_app.total", depends_on=[queue.enqueue(pow, number, 2) for number in numbers])
    while not (result := job.latest_result(timeout=1)):
        pass
    return result.return_value


def workers() -> int:
    return len(Worker.all(queue=queue))


if __name__ == "__main__":
    serve(enqueue, enqueue_delayed, enqueue_flaky, enqueue_empty, sum_of_squares, workers)
