"""A Celery application with its broker in database 1 and its results in database 2."""

import jobs
from celery import Celery
from kombu.transport import redis


class Transport(redis.Transport):
    """Retries after a closed connection. Otherwise a worker drops a job that it has popped but cannot record."""

    class Channel(redis.Channel):
        def _connparams(self, asynchronous: bool = False) -> dict[str, object]:
            # A subscriber that retries does not subscribe again, and blocks its worker for good.
            return super()._connparams(asynchronous) | {"retry_on_timeout": not asynchronous}


def url(database: int) -> str:
    sentinels = ";".join(f"sentinel://127.0.0.1:{port}/{database}" for port in jobs.SENTINEL_PORTS)
    return sentinels or f"{jobs.PROXY_URL}/{database}"


app = Celery(broker=url(1), backend=url(2))
if not jobs.HAS_DEFAULT_SETTINGS:
    app.conf.update(
        broker_transport=None if jobs.SENTINEL_PORTS else f"{__name__}:Transport",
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
