// The node-redis and ioredis workers of maintenance_comparison.py. Prints `WORKER ok` or `WORKER ERROR` for each request.
// usage: node notified_app.js with|without TIMEOUT|default {proxy|data|cluster}:PORT...
const { setTimeout: sleep } = require('node:timers/promises');
const { createClient, createCluster } = require('@redis/client');
const Redis = require('ioredis');

const PAUSE_MS = 50;
const PAUSE_AFTER_ERROR_MS = 500;
const host = '127.0.0.1';
const [group, timeout, ...targets] = process.argv.slice(2);
const options = group === 'without' ? { maintNotifications: 'disabled' } : {};

function report(name, error) {
  console.log(name, `${error.constructor.name}: ${error.message}`.split('\n')[0]);
}

// A random backoff decides how many attempts to reconnect fail, so only other events count.
function reportEvents(name, client) {
  return client.on('error', (error) => {
    if (!error.syscall && !/Socket closed|refresh slots/.test(error.message)) report(name, error);
  });
}

async function work(name, request) {
  for (let number = 0; ; number++) {
    try {
      await request(`key${number % 4}`);
      console.log(name, 'ok');
      await sleep(PAUSE_MS);
    } catch (error) {
      report(name, error);
      await sleep(PAUSE_AFTER_ERROR_MS);
    }
  }
}

async function startNodeRedis(kind, port, command, request) {
  const name = `node-redis/${kind}/${command}`;
  const own = { url: `redis://${host}:${port}`, ...options };
  const client = kind === 'cluster' ? createCluster({ rootNodes: [own], defaults: options }) : createClient(own);
  await reportEvents(name, client).connect();
  work(name, (key) => request(client, key));
}

function startIoredis(kind, port, command, request) {
  const name = `ioredis/${kind}/${command}`;
  const own = timeout === 'default' ? options : { commandTimeout: timeout * 1000, ...options };
  const client = kind === 'cluster' ? new Redis.Cluster([{ host, port }], { redisOptions: own }) : new Redis(port, host, own);
  reportEvents(name, client);
  work(name, (key) => request(client, key));
}

for (const [kind, port] of targets.map((target) => target.split(':'))) {
  startIoredis(kind, Number(port), 'incr', (client, key) => client.incr(key));
  if (timeout !== 'default') continue;
  startIoredis(kind, Number(port), 'blpop', (client) => client.blpop('jobs', 0.5));
  startNodeRedis(kind, port, 'incr', (client, key) => client.incr(key));
  startNodeRedis(kind, port, 'blpop', (client) => client.blPop('jobs', 0.5));
}
