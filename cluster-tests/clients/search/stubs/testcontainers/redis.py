import os

import redis


class RedisContainer:
    def __init__(self, *_, **__):
        self.port = int(os.environ["SEARCH_PORT"])

    def start(self):
        with redis.Redis("127.0.0.1", self.port) as client:
            client.flushall()
        return self

    def stop(self, *_):
        pass

    __enter__ = start
    __exit__ = stop

    def get_container_host_ip(self):
        return "127.0.0.1"

    def get_exposed_port(self, _):
        return self.port
