"""Locks, rate limiters and a cache, each shared by two processes."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from deployment import ask

LOCKS = {
    "redis_py": ("lock_app.py", "", "lock:a"),
    "django_redis": ("django_app.py", "", ":1:lock:a"),
    "redlock": ("redlock.js", "lock:", "lock:a"),
}
LIMITERS = {
    "limits_fixed": ("limits_app.py", "fixed-window", "LIMITS:LIMITER/user/100/1/day"),
    "limits_moving": ("limits_app.py", "moving-window", "LIMITS:LIMITER/user/100/1/day"),
    "limits_sliding": ("limits_app.py", "sliding-window-counter", "LIMITS:{LIMITER/user/100/1/day}"),
    "flexible": ("limiter.js", None, "rlflx:user"),
}


def at_once(clients, *call):
    with ThreadPoolExecutor() as threads:
        return list(threads.map(lambda client: client.call(*call), clients))


@pytest.mark.parametrize("library", LOCKS)
def test_a_lock_has_one_holder(site, library):
    program, rule, key = LOCKS[library]
    site.start(rule, key)
    first, second = clients = site.clients(program)
    assert first.call("acquire", 3600)
    assert ask(site.front, "EXISTS", key)
    assert not second.call("acquire", 3600)
    site.kill_primary()
    assert not second.call("acquire", 3600)
    first.call("extend", 7200)
    assert ask(site.back, "TTL", key) > 3600
    first.call("release")

    for _ in range(20):
        won = at_once(clients, "acquire", 3600)
        assert sorted(won) == [False, True]
        clients[won.index(True)].call("release")

    first.call("acquire", 0.2)
    site.until("an abandoned lock expires", lambda: second.call("acquire", 3600))


@pytest.mark.parametrize("library", LIMITERS)
def test_a_limit_of_100_is_exact(site, library):
    program, strategy, key = LIMITERS[library]
    site.start(key=key)
    clients = site.clients(program)
    assert at_once(clients, "hit", 20, strategy) == [20, 20]
    assert ask(site.front, "TTL", key) > 0
    site.kill_primary()
    assert sum(at_once(clients, "hit", 50, strategy)) == 60
    assert at_once(clients, "remaining", strategy) == [0, 0]


def test_django_redis_caches(site):
    site.start(key=":1:visits")
    first, second = clients = site.clients("django_app.py")
    pages = {f"page:{number}": [number] for number in range(20)}
    first.call("set_many", pages, None)
    assert sorted(at_once(clients, "add", "visits", 0, None)) == [False, True]
    site.kill_primary()
    assert sorted(count for _ in range(10) for count in at_once(clients, "incr", "visits")) == list(range(1, 21))
    assert second.call("get_many", list(pages)) == pages
    assert second.call("delete_pattern", "page:*") == len(pages)
    assert first.call("keys", "*") == ["visits"]
