// The panels of the topology: overall health, shards, migrations and failovers.

import { ago, bar, bytes, colored, count, duration, empty, h, percent, plural, shardName, show, sum, table, titled } from './view.js';

/** Migrations between two shards that follow each other within this time are shown as one move. */
const MOVE_GAP_MS = 10000;
const MOVES_SHOWN = 6;
/** The parts of resident memory, and their colours. */
const MEMORY_PARTS = [['data', 'accent'], ['backlog', 'good'], ['buffers', 'warn'], ['reclaimable', 'bad'], ['overhead', 'muted']];
/** As in the alert rule. */
const LAG_WARNING_SECONDS = 30;

/** @type {(level: string, text: string) => void} */
function showHealth(level, text) {
  Object.assign(document.getElementById('health'), { className: `pill ${level}`, textContent: text });
  document.title = level === 'good' ? 'Nuthatch' : `${text} · Nuthatch`;
}

/** @type {(error: Error) => void} */
export function showDisconnected(error) {
  document.body.classList.add('stale');
  showHealth('bad', error.isRefusal ? error.message : 'This node does not answer');
}

/** @type {(cluster: any, history: import('./plots.js').History) => void} */
export function showCluster(cluster, history) {
  document.body.className = cluster.layout === 'single' ? 'single' : cluster.mode;
  const nodes = cluster.shards.flatMap((shard) => shard.nodes);
  showHealth(...health(cluster, nodes));
  const versions = [...new Set(nodes.map((node) => node.status?.version).filter(Boolean))];
  const zones = new Set(nodes.map((node) => node.zone).filter(Boolean));
  document.getElementById('summary').textContent = [
    cluster.standby && standbySummary(cluster.standby),
    cluster.layout === 'single' && 'Single layout',
    cluster.layout === 'sharded' && plural(cluster.shards.filter((shard) => shard.slot_count > 0).length, 'shard'),
    cluster.raft && plural(nodes.length, 'node'),
    cluster.proxy_only_nodes?.length > 0 && plural(cluster.proxy_only_nodes.length, 'proxy-only node'),
    zones.size > 0 && plural(zones.size, 'zone'),
    plural(sum(cluster.shards.map(keysOf)), 'key'),
    plural(sum(nodes.map((node) => node.status?.clients ?? 0)), 'client'),
    cluster.sentinel_master_name && `Sentinel name ${cluster.sentinel_master_name}`,
    `version ${versions.join(', ')}`,
  ].filter(Boolean).join(' · ');

  const rate = (members) => sum(members.map(({ id }) => history.latest(id)?.commands ?? 0));
  const total = rate(nodes);
  show('#shards', ...cluster.shards.map((shard) => shardCard(cluster, shard, rate, total)));
  const shown = moves(cluster).slice(0, MOVES_SHOWN).map((move) => moveRow(cluster, move));
  show('#migrations div', ...(shown.length > 0 ? shown : [empty('No slots have moved recently.')]));
  show('#failovers div', failovers(cluster));
}

/** @type {(standby: any) => string} */
function standbySummary({ role, lag_seconds }) {
  if (role !== 'standby') return role === 'active' ? 'Active, with a standby' : 'Read-only';
  return `Standby, lag ${lag_seconds === null ? 'unknown' : `${lag_seconds.toFixed(2)} s`}`;
}

/** @type {(standby: any) => [string, string] | null} */
function standbyProblem({ role, lag_seconds, lost_slots, links_down, incomplete_slots }) {
  if (role === 'fenced') return ['bad', 'Fenced: the peer was promoted'];
  if (role === 'demoting') return ['warn', 'Switching over'];
  if (lost_slots > 0) return ['bad', `The active cluster has lost ${plural(lost_slots, 'slot')}`];
  if (links_down > 0) return ['warn', `${plural(links_down, 'standby link')} down`];
  if (incomplete_slots > 0) return ['warn', `Copying ${plural(incomplete_slots, 'slot')}`];
  return lag_seconds > LAG_WARNING_SECONDS ? ['warn', 'The standby lags'] : null;
}

/** @type {(shard: any) => number} */
const keysOf = (shard) => shard.nodes.find((node) => node.status)?.status.keys ?? 0;

/** @type {(cluster: any, nodes: any[]) => [string, string]} */
function health(cluster, nodes) {
  const behind = nodes.filter((node) => !node.in_sync).length;
  if (cluster.raft && !cluster.raft.has_leader) return ['bad', 'No Raft leader'];
  if (cluster.state !== 'ok' || cluster.shards.some((shard) => shard.offline && shard.slot_count > 0)) return ['bad', 'Some slots are not served'];
  const problem = cluster.standby && standbyProblem(cluster.standby);
  if (problem) return problem;
  if (cluster.unreachable.length > 0) return ['warn', `No report from ${plural(cluster.unreachable.length, 'node')}`];
  return behind > 0 ? ['warn', `${plural(behind, 'node')} catching up`] : ['good', 'Healthy'];
}

/** @type {(cluster: any, node: any) => HTMLElement} */
function nodeState(cluster, node) {
  if (!node.status) {
    const reason = cluster.unreachable.find((one) => one.node === node.id)?.error ?? '';
    return titled(h('span.tag.bad', node.failed ? 'failed' : 'no report'), reason);
  }
  if (node.status.readiness !== 'ready') return h('span.tag.warn', node.status.readiness);
  return node.role === 'replica' ? h('span.tag.muted', 'replica') : h('span.tag.good', node.role);
}

/** @type {(node: any) => string[]} The node's ports for clients without cluster support. */
function ports(node) {
  const all = { proxy: node.proxy_port, 'TLS proxy': node.tls_proxy_port, Sentinel: node.sentinel_port, 'TLS Sentinel': node.tls_sentinel_port };
  return Object.entries(all).filter(([, port]) => port).map(([name, port]) => `${name} ${port}`);
}

/** @type {(status: any) => HTMLElement | string} The memory in use, above a bar of what resident memory consists of. */
function memory({ memory_bytes: used, resident }) {
  if (!resident) return bytes(used);
  const parts = MEMORY_PARTS.map(([name, color]) => ({ name, color, size: resident[`${name}_bytes`] }));
  const total = sum(parts.map(({ size }) => size));
  const whole = Math.max(total, resident.limit_bytes);
  const segments = parts.map(({ color, size }) => {
    const segment = colored(h('div'), `var(--${color})`);
    segment.style.setProperty('--share', percent(size / whole));
    return segment;
  });
  const heading = `${bytes(total)} resident${resident.limit_bytes > 0 ? ` of ${bytes(resident.limit_bytes)}` : ''}`;
  const lines = parts.map(({ name, size }) => `${name}: ${bytes(size)}`);
  return titled(h('span', bytes(used), h('div.bar.stacked', ...segments)), [heading, ...lines].join('\n'));
}

/** @type {(cluster: any, shard: any, rate: (nodes: any[]) => number, total: number) => HTMLElement} */
function shardCard(cluster, shard, rate, total) {
  const rows = shard.nodes.map((node) => {
    const about = [node.id, node.raft_role && `Raft ${node.raft_role}`, node.status && `up ${duration(1000 * node.status.uptime_seconds)}`];
    const leader = cluster.raft?.leader === node.id && titled(h('span.leader', '★'), `Raft leader in term ${cluster.raft.term}`);
    return [
      titled(h('span', node.address, leader, ...ports(node).map((port) => h('div.muted', port))), [node.address, ...about].filter(Boolean).join('\n')),
      nodeState(cluster, node),
      h('span.muted', node.zone),
      node.lag_bytes === null ? '' : bytes(node.lag_bytes),
      node.status && count(rate([node])),
      node.status && memory(node.status),
    ];
  });
  const facts = [
    cluster.layout === 'sharded' && plural(shard.slot_count, 'slot'),
    plural(keysOf(shard), 'key'),
    cluster.layout === 'sharded' && total > 0 && `${percent(rate(shard.nodes) / total)} of load`,
  ];
  const title = h('span', titled(shardName(shard), shard.id), ' ', shard.offline && h('span.tag.bad', 'offline'));
  const columns = ['Node.wide', 'Role', shard.nodes.some((node) => node.zone) ? 'Zone' : '', 'Lag.number', 'Cmd/s.number', 'Memory.number'];
  return colored(h('section.shard', h('h2', title, h('small', facts.filter(Boolean).join(' · '))), table(columns, rows)), shard.color);
}

/** @type {(cluster: any) => any[]} Moves in progress first, then the newest. */
function moves(cluster) {
  const [all, lastOfPair] = [[], new Map()];
  const moveOf = ({ from, to }, time) => {
    let move = lastOfPair.get(from + to);
    if (!move || (move.running.length === 0 && time - move.changed > MOVE_GAP_MS)) {
      move = { from, to, started: time, changed: time, done: 0, planned: 0, running: [], reason: null };
      lastOfPair.set(from + to, move);
      all.push(move);
    }
    return move;
  };
  for (const migration of cluster.migrations) {
    const move = moveOf(migration, migration.started_ms || cluster.time_ms);
    move.changed = Math.max(move.changed, migration.changed_ms);
    move.reason = migration.reason;
    if (migration.state === 'running') move.running.push(migration);
    if (migration.state === 'done') move.done += migration.slot_count;
  }
  for (const planned of cluster.planned_moves) moveOf(planned, cluster.time_ms).planned += planned.slot_count;
  for (const move of all) move.isActive = move.running.length > 0 || move.planned > 0;
  return all.sort((a, b) => b.isActive - a.isActive || b.started - a.started);
}

/** @type {(cluster: any, move: any) => HTMLElement} */
function moveRow(cluster, { from, to, started, changed, done, planned, running, reason, isActive }) {
  const total = done + planned + sum(running.map((one) => one.slot_count));
  const copied = sum(running.map(({ slot_count, progress }) => (progress?.keys ? slot_count * Math.min(1, progress.keys_sent / progress.keys) : 0)));
  const [share, target] = [(done + copied) / total || 0, cluster.shardById.get(to)];
  const inFlight = (field) => sum(running.map(({ progress }) => progress?.[field] ?? 0));
  const state = isActive ? h('span.tag.warn', `moving · ${Math.floor(100 * share)}%`) : reason ? h('span.tag.bad', 'aborted') : h('span.tag.good', 'done');
  const slots = isActive ? `${done.toLocaleString('en')} of ${plural(total, 'slot')}` : plural(done, 'slot');
  const note = reason ?? (inFlight('keys_sent') > 0 && `copying ${count(inFlight('keys_sent'))} keys, ${bytes(inFlight('bytes_sent'))}`);
  return h(
    'div.migration',
    h('p', h('span', shardName(cluster.shardById.get(from)), h('span.muted', ' → '), shardName(target)), state),
    isActive && bar(share, target?.color),
    h('p.muted', h('span', [slots, note].filter(Boolean).join(' · ')), isActive ? `for ${duration(cluster.time_ms - started)}` : ago(changed, cluster.time_ms)),
  );
}

/** @type {(cluster: any) => HTMLElement} */
function failovers(cluster) {
  if (cluster.failovers.length === 0) return empty('None since the nodes started.');
  const rows = cluster.failovers.map(({ shard, from, to, planned, time_ms }) => [
    shardName(cluster.shardById.get(shard)),
    `${from} → ${to}`,
    planned ? h('span.tag.muted', 'planned') : h('span.tag.warn', 'primary lost'),
    ago(time_ms, cluster.time_ms),
  ]);
  return table(['Shard', 'Primary.wide', 'Cause', 'When.number'], rows);
}
