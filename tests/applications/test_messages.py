"""Two web servers, each with a WebSocket client, share a room."""

import pytest
from deployment import FREE_PORTS, ask


def chat(site, servers):
    """Each client gets each message once, and in order."""
    sent = []

    def talk():
        for server in servers:
            texts = [str(len(sent) + number) for number in range(10)]
            sent.extend(texts)
            server.call("say", texts)
            site.until("all have heard it", lambda: min(len(site.events(name)) for name in "ab") >= len(sent))
            assert site.events("a") == site.events("b") == sent

    talk()
    site.kill_primary()
    talk()


@pytest.mark.parametrize(
    ("layer", "rule"), [("core.RedisChannelLayer", "db:0"), ("pubsub.RedisPubSubChannelLayer", "")]
)
def test_django_channels(site, layer, rule):
    site.start(rule, "asgi__group__room")
    servers = site.clients("channels_app.py")
    for name, server in zip("ab", servers, strict=True):
        server.call("join", name, next(FREE_PORTS), layer)
    # The layer for publish and subscribe does not wait until a subscription is confirmed.
    if "pubsub" in layer:
        for port in site.front, site.back:
            site.until("both listen", lambda port=port: ask(port, "PUBSUB", "NUMSUB", "asgi__group__room")[1] == 2)
    chat(site, servers)


@pytest.mark.parametrize("adapter", ["createAdapter", "createShardedAdapter"])
def test_socket_io(site, adapter):
    site.start(key="socket.io#/#room#")
    servers = site.clients("socket-io.js")
    for name, server in zip("ab", servers, strict=True):
        server.call("join", name, next(FREE_PORTS), adapter)
    chat(site, servers)
    # The adapter counts the subscribers, and waits for an answer from each.
    assert [server.call("members") for server in servers] == [2, 2]
