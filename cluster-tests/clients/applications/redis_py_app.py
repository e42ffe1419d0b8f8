"""Adds each number from standard input to two sets of different slots, in one transaction."""

import jobs
from redis import Redis, Sentinel

if jobs.SENTINEL_PORTS:
    client = Sentinel(jobs.SENTINELS, sentinel_kwargs={"retry": None}).master_for("mymaster", db=1)
else:
    client = Redis.from_url(f"{jobs.PROXY_URL}/1")

jobs.produce(lambda number: client.pipeline().sadd("a", number).sadd("b", number).execute())
