"""A redis-server and this server, started for a measurement: shared by the scripts beside it."""
import tempfile
import threading
import time

import harness


def arguments_of(redis_server, ours, *more):
    """The two servers by name, as the words that start them."""
    return {"redis": [redis_server, "--save", "", "--appendonly", "no"], "ours": [ours, *more]}


class Server(harness.Server):
    """A server that was started, and a connection to it."""

    def __init__(self, arguments):
        self.directory = tempfile.TemporaryDirectory()
        super().__init__(arguments[0], self.directory.name, harness.free_port(), arguments[1:])
        self.connection = harness.Connection(self.port, timeout=None)
        self.run = self.connection.pipeline

    def fill(self, requests, count):
        """Sends so many requests that are encoded already, and reads their replies meanwhile."""
        sender = threading.Thread(target=self.connection.socket.sendall, args=(requests,))
        sender.start()
        for _ in range(count):
            self.connection.read()
        sender.join()

    def resident(self):
        """The resident memory in bytes, once the server has come to rest."""
        time.sleep(0.3)
        return harness.resident(self.process.pid)
