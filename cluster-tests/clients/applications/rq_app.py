"""The configuration of `rq worker`, and a producer."""

import jobs
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue
from rq.cli.helpers import get_redis_from_config

if jobs.SENTINEL_PORTS:
    SENTINEL = {
        "INSTANCES": jobs.SENTINELS,
        "DB": 1,
        # A worker exits if it cannot record the end of a job.
        "CONNECTION_KWARGS": {"retry": Retry(ConstantBackoff(0.1), 100)},
        # By default redis-py retries a dead Sentinel for seconds before it asks the next.
        "SENTINEL_KWARGS": {"retry": None},
    }
elif jobs.HAS_DEFAULT_SETTINGS:
    REDIS_URL = f"{jobs.PROXY_URL}/1"
else:
    # Also retries after a closed connection. Otherwise a worker exits, or abandons the job that it has taken.
    REDIS_URL = f"{jobs.PROXY_URL}/1?retry_on_timeout=true"

if __name__ == "__main__":
    queue = Queue(connection=get_redis_from_config(globals()))
    jobs.produce(lambda number: queue.enqueue(jobs.perform, number))
