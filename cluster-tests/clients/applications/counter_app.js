// Increments counters with node-redis, without reconnecting by itself, and exits at the first error or wrong count.
// usage: node counter_app.js PORT
const assert = require('node:assert');
const { setTimeout: sleep } = require('node:timers/promises');
const { createClient } = require('redis');

async function count(client, name, pause) {
  const key = `node-redis:${name}:${process.pid}`;
  for (let expected = 1; ; expected++) {
    assert.strictEqual(await client.incr(key), expected, key);
    await sleep(pause);
  }
}

async function main() {
  const socket = { host: '127.0.0.1', port: Number(process.argv[2]), reconnectStrategy: false };
  const connect = () => createClient({ socket }).connect();
  const [busy, seldom] = [await connect(), await connect()];
  await Promise.all([count(busy, 'a', 1), count(busy, 'b', 5), count(seldom, 'c', 7000)]);
}

main();
