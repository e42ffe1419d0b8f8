// Writes keys and scans them with node-redis 4, which keeps a cursor in a double: 53 bits.
//
// usage: node node_redis.js PORT [KEYS]      (Debian's node-redis, or npm install redis@4)
//
// The server may be standalone or in a cluster. With TLS_DIR set, it connects as tls_cluster.sh asks.
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { readFileSync } = require('node:fs');
const { createClient, createCluster } = require('redis');

const KEYS = Number(process.argv[3] ?? 120_000);
const BATCH = 1_000;

async function main() {
  const { TLS_DIR, REDIS_USER: username, REDIS_PASSWORD: password } = process.env;
  const [ca, cert, key] = TLS_DIR ? ['ca.crt', 'tls.crt', 'tls.key'].map((name) => readFileSync(`${TLS_DIR}/${name}`)) : [];
  const defaults = TLS_DIR ? { username, password, socket: { tls: true, ca, cert, key } } : {};
  const seed = { ...defaults, socket: { ...defaults.socket, host: '127.0.0.1', port: Number(process.argv[2]) } };
  let client = createClient(seed);
  await client.connect();
  let primaries = [client];
  if ((await client.info('cluster')).includes('cluster_enabled:1')) {
    await client.disconnect();
    client = createCluster({ rootNodes: [seed], defaults });
    await client.connect();
    // Since 4.6, a node is listed once for each of its slot ranges.
    primaries = await Promise.all([...new Set(client.getMasters())].map((node) => node.client));
  }

  // Half of the keys share a slot, so that cursors point both between slots and into one.
  const prefix = randomUUID();
  const keys = Array.from({ length: KEYS }, (_, n) => `${prefix}:${n % 2 ? '{tag}' : ''}${n}`);
  for (let first = 0; first < KEYS; first += BATCH) {
    await Promise.all(keys.slice(first, first + BATCH).map((key) => client.set(key, '1')));
  }

  const missing = new Set(keys);
  for (const primary of primaries) {
    let budget = 2 * (await primary.dbSize());
    for await (const key of primary.scanIterator({ COUNT: 100 })) {
      missing.delete(key);
      assert.ok(budget-- > 0, `the scan loops, with ${missing.size} keys unseen`);
    }
  }
  assert.equal(missing.size, 0, `the scan missed ${missing.size} keys`);
  console.log(`node-redis: scanned ${KEYS} keys on ${primaries.length} node(s)`);
  await client.disconnect();
}

main();
