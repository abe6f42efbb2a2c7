"""Stands in for the package of this name: each "container" is the server under test, which is emptied at its start."""

import os
from typing import Self

from redis import Redis

HOST, PORT = os.environ["SUITE_HOST"], int(os.environ["SUITE_PORT"])


class StandIn:
    def __init__(self, *_arguments: object, **_options: object) -> None:
        pass

    def start(self) -> Self:
        with Redis(HOST, PORT) as client:
            client.flushall()
        return self

    def stop(self) -> None:
        pass

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_exception: object) -> None:
        self.stop()
