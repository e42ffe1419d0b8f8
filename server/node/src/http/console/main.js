// Polls the API and hands the answers to the panels. A hidden tab polls nothing, so it costs the cluster nothing.

import { showCluster, showDisconnected } from './cluster.js';
import { showInsight } from './insight.js';
import { showBigKeys, showDatabases, showHotKeys, showSlowLog } from './keys.js';
import { History, showPlots } from './plots.js';
import { showSlotLoad, showSlotOwners } from './slots.js';
import { empty, shardColor, show } from './view.js';

const TIMEOUT_MS = 5000;
const history = new History();
/** The last answer of `cluster`, with a name and a colour for each shard, and with lookups by id. */
let cluster = null;

/** @type {(path: string) => Promise<any>} */
async function api(path) {
  // Without the credentials that the page's address may have, which fetch refuses.
  const url = new URL(`api/v1/${path}`, location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  const body = await response.json();
  if (!response.ok) throw Object.assign(new Error(body.error), { isRefusal: true });
  return body;
}

/** @type {(periodMs: number, update: () => Promise<void>, fail: (error: Error) => void) => Promise<void>} */
async function poll(periodMs, update, fail) {
  for (;;) {
    const pause = new Promise((resolve) => setTimeout(resolve, periodMs));
    if (!document.hidden) await update().catch(fail);
    await pause;
  }
}

/** @type {(id: string, path: string, render: (body: any, cluster: any) => void) => void} */
function pollPanel(id, path, render) {
  const fail = (error) => error.isRefusal && id.split(', ').forEach((one) => show(one, empty(error.message)));
  poll(2000, async () => render(await api(path), cluster), fail);
}

async function update() {
  const [described, samples] = await Promise.all([api('cluster'), api(`history?seconds=${history.missingSeconds()}`)]);
  const isFirst = cluster === null;
  cluster = described;
  cluster.shards.forEach((shard, index) => {
    shard.name = cluster.mode === 'standalone' ? 'Standalone' : `Shard ${index + 1}`;
    shard.color = shardColor(index);
  });
  cluster.shardById = new Map(cluster.shards.map((shard) => [shard.id, shard]));
  cluster.shardOfNode = new Map(cluster.shards.flatMap((shard) => shard.nodes.map((node) => [node.id, shard])));
  history.add(samples.nodes, cluster.time_ms);
  showCluster(cluster, history);
  showPlots(cluster, history);
  showSlotOwners(cluster);
  if (isFirst) {
    pollPanel('#slot-detail', 'slots', showSlotLoad);
    pollPanel('#curve div, #patterns div', 'insight', showInsight);
    pollPanel('#databases div', 'databases', showDatabases);
    pollPanel('#hot-keys div', 'hotkeys', showHotKeys);
    pollPanel('#big-keys div', 'bigkeys', showBigKeys);
    pollPanel('#slow-log div', 'slowlog', showSlowLog);
  }
}

poll(1000, update, showDisconnected);
