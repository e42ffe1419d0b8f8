"""A Celery application with its broker in database 1 and its results in database 2."""

import re
from pathlib import Path

import jobs
from celery import Celery

GUIDE = Path(__file__).resolve().parents[3] / "docs/reference/CLIENT_SETTINGS.md"


def add_transport_of_guide(app: Celery) -> None:
    """Runs the guide's code, which retries after a closed connection. Otherwise a worker can drop a popped job."""
    (code,) = re.findall(r"```python\n(from kombu.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    exec(code, globals() | {"app": app})


def check_that_transport_keeps_tls() -> None:
    app = Celery(broker="rediss://127.0.0.1/0", set_as_current=False)
    add_transport_of_guide(app)
    assert app.connection_for_write().ssl, "the guide's transport turns TLS off for rediss://"


def url(database: int) -> str:
    sentinels = ";".join(f"sentinel://127.0.0.1:{port}/{database}" for port in jobs.SENTINEL_PORTS)
    return sentinels or f"{jobs.PROXY_URL}/{database}"


app = Celery(broker=url(1), backend=url(2))
if not jobs.HAS_DEFAULT_SETTINGS:
    if not jobs.SENTINEL_PORTS:
        check_that_transport_keeps_tls()
        add_transport_of_guide(app)
    app.conf.update(
        broker_transport_options={
            "master_name": "mymaster",
            # A worker that reconnects may leave the jobs that it had reserved to this timeout.
            "visibility_timeout": 5,
            "unacked_restore_interval": 1,
            "unacked_restore_throttle": 1,
        },
        result_backend_transport_options={"master_name": "mymaster"},
        # Otherwise a worker exits on an error reply, such as NOREPLICAS or UNCERTAIN.
        broker_channel_error_retry=True,
        result_backend_always_retry=True,
        task_acks_late=True,
        worker_prefetch_multiplier=1,
    )
perform = app.task(jobs.perform)

if __name__ == "__main__":
    jobs.produce(perform.delay)
