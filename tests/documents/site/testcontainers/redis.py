"""What the suite of LangGraph uses of a container with Redis."""

from . import HOST, PORT, StandIn


class RedisContainer(StandIn):
    def get_container_host_ip(self) -> str:
        return HOST

    def get_exposed_port(self, _port: int) -> int:
        return PORT
