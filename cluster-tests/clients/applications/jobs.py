"""The job and the producer loop of the Python applications."""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

SENTINEL_PORTS = [int(port) for port in os.environ.get("SENTINEL_PORTS", "").split()]
SENTINELS = [("127.0.0.1", port) for port in SENTINEL_PORTS]
PROXY_URL = f"redis://127.0.0.1:{os.environ.get('PROXY_PORT')}"
HAS_DEFAULT_SETTINGS = "DEFAULT_SETTINGS" in os.environ


def perform(number: int) -> int:
    while Path("hold").exists():
        Path("held").touch()
        time.sleep(0.01)
    with open("finished", "a") as finished:
        print(number, file=finished)
    return number


def produce(enqueue: Callable[[int], object]) -> None:
    for line in sys.stdin:
        try:
            enqueue(int(line))
            print("ok")
        except Exception as error:
            print(type(error).__name__, *str(error).split())
