"""The rate limiters of limits."""

# mypy: disable-error-code="import-not-found"

from harness import URL, serve
from limits import parse, storage, strategies

LIMIT = parse("100/day")
store = storage.storage_from_string(URL)


def hit(times: int, strategy: str) -> int:
    return sum(strategies.STRATEGIES[strategy](store).hit(LIMIT, "user") for _ in range(times))


def remaining(strategy: str) -> object:
    return strategies.STRATEGIES[strategy](store).get_window_stats(LIMIT, "user").remaining


serve(hit, remaining)
