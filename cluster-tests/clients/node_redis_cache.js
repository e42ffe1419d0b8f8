// The client-side cache of node-redis: reads are served from it, and another client's writes, expiry and a flush reach it.
//
// usage: node node_redis_cache.js PORT      (npm install redis6@npm:redis@6)
//
// The server may be standalone or in a cluster. It is flushed.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { BasicClientSideCache, BasicPooledClientSideCache, createClient, createCluster } = require('redis6');

const keys = Array.from({ length: 500 }, (_, n) => `cached:${n}`);

async function main() {
  const seed = { url: `redis://127.0.0.1:${process.argv[2]}` };
  const probe = await createClient(seed).connect();
  const isCluster = (await probe.info('cluster')).includes('cluster_enabled:1');
  const connect = (options) => (isCluster ? createCluster({ rootNodes: [seed], ...options }) : createClient({ ...seed, ...options })).connect();
  const cache = isCluster ? new BasicPooledClientSideCache() : new BasicClientSideCache();
  const [reader, writer] = await Promise.all([connect({ RESP: 3, clientSideCache: cache }), connect({})]);

  const readAll = () => Promise.all(keys.map((key) => reader.get(key)));
  const writeAll = (value, options) => Promise.all(keys.map((key) => writer.set(key, value, options)));
  const sees = async (value) => {
    for (const timeout = Date.now() + 120_000; (await readAll()).some((read) => read !== value); await sleep(10)) {
      assert.ok(Date.now() < timeout, `the cache never shows ${value}`);
    }
  };

  await writeAll('first');
  await sees('first');
  const hits = cache.stats().hitCount;
  await readAll();
  assert.equal(cache.stats().hitCount - hits, keys.length, 'a second read stays in the client');

  // The reads race with the writes.
  for (let round = 0; round < 20; round++) await Promise.all([writeAll(`${round}`), readAll()]);
  await sees('19');

  await Promise.all(keys.map((key) => writer.pExpire(key, 100)));
  await sees(null);

  await writeAll('last');
  await sees('last');
  const primaries = isCluster ? await Promise.all(writer.masters.map((node) => writer.nodeClient(node))) : [writer];
  await Promise.all(primaries.map((primary) => primary.flushAll()));
  await sees(null);

  console.log(`node-redis: ${cache.stats().hitCount} reads from its cache, and no stale value left`);
  process.exit(0);
}

main();
