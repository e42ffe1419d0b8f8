"""Runs jobs through BullMQ, whose scripts use undeclared keys: plain, prioritised, delayed, retried and in a flow.

usage: bullmq_py.py PORT      (pip install bullmq)

The server may be standalone or in a cluster.
"""

import asyncio
import sys
from collections import Counter
from uuid import uuid4

from bullmq import FlowProducer, Queue, QueueEvents, Worker
from redis import Redis, RedisCluster
from redis.asyncio import from_url

JOBS = 1000
# The pool has 100 connections, and the workers need half of them.
BATCH = 25
runs = Counter()


async def work(job, _token):
    runs[job.id] += 1
    if job.name == "flaky" and job.attemptsMade == 0:
        raise RuntimeError("the first attempt fails")
    if job.name == "parent":
        return sum((await job.getChildrenValues()).values())
    return job.data["n"]


async def main(port):
    is_cluster = Redis("127.0.0.1", port).info("cluster")["cluster_enabled"]
    if is_cluster:
        # redis-py's cluster client refuses scripts in a transaction, so connect to the slot's primary.
        port = RedisCluster("127.0.0.1", port).get_node_from_key("{bull}").port
    # The default timeout is shorter than BullMQ's blocking reads.
    connection = from_url(f"redis://127.0.0.1:{port}", decode_responses=True, socket_timeout=120)
    options = {"connection": connection, "prefix": "{bull}" if is_cluster else "bull"}
    name = uuid4().hex
    queue = Queue(name, options)
    # Closing a worker can take as long as its drainDelay.
    workers = [Worker(name, work, options | {"concurrency": 16, "drainDelay": 1}) for _ in range(3)]
    events = QueueEvents(name, options | {"lastEventId": "0"})
    errors = []
    for part in [*workers, events]:
        part.on("error", lambda error, *_: errors.append(error))
    results = {}
    events.on("completed", lambda event, _: results.update({event["jobId"]: event["returnvalue"]}))

    async def completion(count):
        while len(results) < count and not errors:
            await asyncio.sleep(0.01)
        assert not errors, errors

    for first in range(0, JOBS, BATCH):
        await asyncio.gather(*(queue.add("plain", {"n": n}) for n in range(first, first + BATCH)))
    await completion(JOBS)

    urgent, late, flaky = await queue.addBulk(
        [
            {"name": "urgent", "data": {"n": 1}, "opts": {"priority": 1}},
            {"name": "late", "data": {"n": 2}, "opts": {"delay": 200}},
            {"name": "flaky", "data": {"n": 3}, "opts": {"attempts": 2, "backoff": 50}},
        ]
    )
    children = [{"name": "child", "queueName": name, "data": {"n": n}} for n in (4, 5)]
    flow = await FlowProducer(options).add({"name": "parent", "queueName": name, "children": children})
    await completion(JOBS + 6)

    assert [results[job.id] for job in (urgent, late, flaky, flow["job"])] == [1, 2, 3, 9]
    assert {job: count for job, count in runs.items() if count != 1} == {flaky.id: 2}, "every other job runs once"
    assert await queue.getJobCounts("completed", "failed") == {"completed": JOBS + 6, "failed": 0}
    await asyncio.gather(*(part.close() for part in [*workers, events]))
    await queue.obliterate()
    await queue.close()
    print(f"BullMQ: {JOBS} jobs")


asyncio.run(main(int(sys.argv[1])))
