"""dramatiq, with the server as broker and as store of results."""

# mypy: disable-error-code="import-not-found,untyped-decorator"

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from harness import URL, perform, serve

broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=f"{URL}?socket_timeout=600")))
dramatiq.set_broker(broker)
job = dramatiq.actor(perform, min_backoff=100)


@dramatiq.actor(store_results=True)
def square(number: int) -> int:
    return number * number


def enqueue(name: str) -> None:
    job.send(name)


def enqueue_delayed(name: str) -> None:
    job.send_with_options(args=(name,), delay=200)


def enqueue_flaky(name: str) -> None:
    job.send(name)


def sum_of_squares(numbers: list[int]) -> object:
    group = dramatiq.group(square.message(number) for number in numbers).run()
    return sum(group.get_results(block=True, timeout=600_000))


if __name__ == "__main__":
    serve(enqueue, enqueue_delayed, enqueue_flaky, sum_of_squares)
