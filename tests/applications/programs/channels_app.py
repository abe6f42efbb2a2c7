"""A chat room on Django Channels under uvicorn, and one visitor."""

# mypy: disable-error-code="import-not-found,import-untyped,misc"

import socket
from threading import Thread

import uvicorn
from channels.generic.websocket import AsyncWebsocketConsumer
from django.conf import settings
from harness import URL, record, serve
from websockets.sync.client import connect


class Room(AsyncWebsocketConsumer):
    groups = ("room",)

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send("room", {"type": "said", "text": text_data})

    async def said(self, event: dict[str, str]) -> None:
        await self.send(event["text"])


class Visitor:
    def join(self, name: str, port: int, layer: str) -> None:
        # The layer blocks for five seconds, which is also when redis-py gives up by default.
        config = {"hosts": [{"address": URL, "socket_timeout": None}]}
        settings.configure(CHANNEL_LAYERS={"default": {"BACKEND": f"channels_redis.{layer}", "CONFIG": config}})
        server = uvicorn.Server(uvicorn.Config(Room.as_asgi(), lifespan="off", log_level="warning"))
        Thread(target=server.run, args=[[socket.create_server(("127.0.0.1", port))]], daemon=True).start()
        self.socket = connect(f"ws://127.0.0.1:{port}/", proxy=None, open_timeout=None).__enter__()
        Thread(target=self.listen, args=[name], daemon=True).start()

    def listen(self, name: str) -> None:
        for text in self.socket:
            record(name, text)

    def say(self, texts: list[str]) -> None:
        for text in texts:
            self.socket.send(text)


visitor = Visitor()
serve(visitor.join, visitor.say)
