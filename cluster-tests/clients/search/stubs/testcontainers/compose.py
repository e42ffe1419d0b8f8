from .redis import RedisContainer


class DockerCompose(RedisContainer):
    def get_service_host_and_port(self, *_):
        return "127.0.0.1", self.port
