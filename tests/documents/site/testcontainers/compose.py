"""What the suites of RedisVL and LangGraph use of Docker Compose."""

from . import HOST, PORT, StandIn


class DockerCompose(StandIn):
    def get_service_host_and_port(self, _service: str, _port: int) -> tuple[str, int]:
        return HOST, PORT
