"""The Lock of redis-py."""

from typing import Any

from harness import URL, serve
from redis import Redis


class Holder:
    def __init__(self, client: Any) -> None:
        self.client = client

    def acquire(self, seconds: float) -> object:
        self.lock = self.client.lock("lock:a", timeout=seconds)
        return self.lock.acquire(blocking=False)

    def extend(self, seconds: float) -> None:
        self.lock.extend(seconds)

    def release(self) -> None:
        self.lock.release()


if __name__ == "__main__":
    holder = Holder(Redis.from_url(URL))
    serve(holder.acquire, holder.extend, holder.release)
