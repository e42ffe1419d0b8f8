"""A BullMQ producer, or with the argument `worker` a worker."""

import asyncio
import sys

import jobs
from bullmq import Queue, Worker
from redis.asyncio import Sentinel

options = {"connection": f"{jobs.PROXY_URL}/1", "autorun": False}
if jobs.SENTINEL_PORTS:
    sentinel = Sentinel(jobs.SENTINELS, sentinel_kwargs={"retry": None})
    options["connection"] = sentinel.master_for("mymaster", db=1, decode_responses=True)
    # By default a worker pauses for 15 s after a connection error.
    options["runRetryDelay"] = 100


async def work():
    worker = Worker("jobs", lambda job, _: asyncio.to_thread(jobs.perform, job.data["number"]), options)
    worker.on("error", lambda error, *_: print(repr(error), file=sys.stderr))
    await worker.run()


with asyncio.Runner() as runner:
    if sys.argv[1:] == ["worker"]:
        runner.run(work())
    else:
        queue = Queue("jobs", options)
        jobs.produce(lambda number: runner.run(queue.add("job", {"number": number})))
