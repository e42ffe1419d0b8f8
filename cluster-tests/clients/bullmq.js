// Runs jobs through BullMQ, whose scripts use keys that they do not declare: plain, prioritised, delayed, retried and in a flow.
//
// usage: node bullmq.js PORT [JOBS]      (npm install bullmq ioredis)
//
// The server may be standalone or in a cluster. The last line is the server's CPU time per job.
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
const { Cluster, Redis } = require('ioredis');

const seed = { host: '127.0.0.1', port: Number(process.argv[2]) };
const JOBS = Number(process.argv[3] ?? 2000);

async function cpuSeconds(nodes) {
  const pages = await Promise.all(nodes.map((node) => node.info('cpu')));
  return [...pages.join().matchAll(/^used_cpu_(?:sys|user):([\d.]+)/gm)].reduce((sum, match) => sum + Number(match[1]), 0);
}

async function main() {
  const single = new Redis({ ...seed, maxRetriesPerRequest: null });
  const isCluster = (await single.info('cluster')).includes('cluster_enabled:1');
  const connection = isCluster ? new Cluster([seed], { slotsRefreshTimeout: 30_000, redisOptions: { maxRetriesPerRequest: null } }) : single;
  await connection.ping();
  const nodes = isCluster ? connection.nodes('master') : [single];
  const name = randomUUID();
  const options = { connection, prefix: isCluster ? '{bull}' : 'bull' };

  const runs = new Map();
  const work = async (job) => {
    runs.set(job.id, (runs.get(job.id) ?? 0) + 1);
    if (job.name === 'flaky' && job.attemptsMade === 0) throw new Error('the first attempt fails');
    if (job.name === 'parent') return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
    return job.data.n;
  };
  const [queue, flows] = [new Queue(name, options), new FlowProducer(options)];
  const workers = [1, 2, 3].map(() => new Worker(name, work, { ...options, concurrency: 16 }));
  const errors = [];
  [queue, ...workers].forEach((part) => part.on('error', (error) => errors.push(error)));

  let left = JOBS;
  const done = new Promise((resolve) => workers.forEach((worker) => worker.on('completed', () => --left || resolve())));
  const before = await cpuSeconds(nodes);
  for (let first = 0; first < JOBS; first += 100) {
    const numbers = Array.from({ length: Math.min(100, JOBS - first) }, (_, n) => first + n);
    await Promise.all(numbers.map((n) => queue.add('plain', { n })));
  }
  await done;
  const perJob = ((await cpuSeconds(nodes)) - before) / JOBS;

  // waitUntilReady returns before the first XREAD is sent, so the default `$` can miss a job's end.
  const events = new QueueEvents(name, { ...options, lastEventId: '0' });
  await events.waitUntilReady();
  const [urgent, late, flaky] = await queue.addBulk([
    { name: 'urgent', data: { n: 1 }, opts: { priority: 1 } },
    { name: 'late', data: { n: 2 }, opts: { delay: 200 } },
    { name: 'flaky', data: { n: 3 }, opts: { attempts: 2, backoff: 50 } },
  ]);
  const children = [4, 5].map((n) => ({ name: 'child', queueName: name, data: { n } }));
  const { job: parent } = await flows.add({ name: 'parent', queueName: name, children });
  const results = await Promise.all([urgent, late, flaky, parent].map((job) => job.waitUntilFinished(events)));

  assert.deepEqual(results, [1, 2, 3, 9]);
  assert.deepEqual([...runs].filter(([, count]) => count !== 1), [[flaky.id, 2]], 'every other job runs once');
  assert.deepEqual(await queue.getJobCounts('completed', 'failed'), { completed: JOBS + 6, failed: 0 });
  assert.deepEqual(errors, []);
  await Promise.all([...workers, events].map((part) => part.close()));
  await queue.obliterate();
  console.log(`BullMQ: ${JOBS} jobs on ${nodes.length} node(s), ${(perJob * 1e6).toFixed(1)} µs of server CPU each`);
  process.exit(0);
}

main();
