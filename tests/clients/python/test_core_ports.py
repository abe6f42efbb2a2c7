"""redis-py's RedisCluster against one node whose two cores have a port each.

Such a client takes the ports for nodes and asks all of them for their keys. Each core answers for its own.
"""

import pytest
from redis.cluster import RedisCluster

from conftest import HOST, PORT, connect

NAMES = {f"key:{n}" for n in range(500)}


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def c(request):
    with RedisCluster(host=HOST, port=PORT, protocol=request.param, socket_timeout=30) as client:
        client.flushall()
        for name in NAMES:
            client.set(name, "v")
        yield client


def test_each_key_is_found_once(c):
    assert len(c.get_primaries()) == 2
    for count in [1, 10, 1000]:
        found = [name.decode() for name in c.scan_iter("key:*", count=count)]
        assert len(found) == len(NAMES) and set(found) == NAMES
    # Without a target, redis-py asks one node only, as in any cluster.
    assert c.dbsize(target_nodes=RedisCluster.PRIMARIES) == len(NAMES)
    found = c.keys("key:*", target_nodes=RedisCluster.PRIMARIES)
    assert sorted(name.decode() for name in found) == sorted(NAMES)


def test_each_core_has_a_part(c):
    sizes = [c.dbsize(target_nodes=node) for node in c.get_primaries()]
    assert all(sizes) and sum(sizes) == len(NAMES)
    infos = [c.info(target_nodes=node) for node in c.get_primaries()]
    assert [(info["cluster_enabled"], info["db0"]["keys"]) for info in infos] == [(1, size) for size in sizes]


def test_the_common_port_is_for_the_node(c):
    with connect(2, PORT) as plain:
        assert plain.dbsize() == len(plain.keys("*")) == len(list(plain.scan_iter())) == len(NAMES)


def test_whoever_removes_all_keys_removes_them_at_every_core(c):
    c.flushall(target_nodes=c.get_primaries()[0])
    assert c.dbsize(target_nodes=RedisCluster.PRIMARIES) == 0
