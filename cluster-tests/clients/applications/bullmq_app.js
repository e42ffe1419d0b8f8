// A BullMQ producer, or with the argument `worker` a worker.
const { appendFileSync, existsSync, writeFileSync } = require('node:fs');
const { createInterface } = require('node:readline');
const { setTimeout } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const connection = require('./ioredis_options');

const report = (error) => console.error(error.message);

async function perform(job) {
  while (existsSync('hold')) {
    writeFileSync('held', '');
    await setTimeout(10);
  }
  appendFileSync('finished', `${job.data}\n`);
}

async function produce() {
  const queue = new Queue('jobs', { connection }).on('error', report);
  for await (const number of createInterface({ input: process.stdin })) {
    console.log(await queue.add('job', number).then(() => 'ok', (error) => error.message));
  }
  await queue.close();
}

if (process.argv[2] === 'worker') {
  new Worker('jobs', perform, { connection }).on('error', report);
} else {
  produce();
}
