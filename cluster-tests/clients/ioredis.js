// Writes and reads keys on every shard with ioredis, over TLS and as a user.
//
// usage: TLS_DIR=... REDIS_USER=... REDIS_PASSWORD=... node ioredis.js PORT      (see tls_cluster.sh)
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { Cluster } = require('ioredis');

async function main() {
  const { TLS_DIR, REDIS_USER: username, REDIS_PASSWORD: password } = process.env;
  const [ca, cert, key] = ['ca.crt', 'tls.crt', 'tls.key'].map((name) => readFileSync(`${TLS_DIR}/${name}`));
  const cluster = new Cluster([{ host: '127.0.0.1', port: Number(process.argv[2]) }], {
    redisOptions: { username, password, tls: { ca, cert, key } },
    slotsRefreshTimeout: 30_000,
    clusterRetryStrategy: () => null,
  });
  const keys = Array.from({ length: 2000 }, (_, n) => `ioredis:${n}`);
  await Promise.all(keys.map((name) => cluster.set(name, name)));
  assert.deepEqual(await Promise.all(keys.map((name) => cluster.get(name))), keys);
  console.log(`ioredis: ${keys.length} keys on ${cluster.nodes('master').length} nodes`);
  cluster.disconnect();
}

main();
