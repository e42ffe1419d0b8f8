// The four live plots, and the samples behind them.

import { bytes, clear, count, h, nanoseconds, percent, sum, themeColor } from './view.js';

const SECONDS_MAX = 300;
/** The plots start this wide and grow with the history. */
const SECONDS_MIN = 30;
/** Nodes are asked at slightly different times, so the newest second may lack some of them. */
const SETTLE_MS = 300;

/** The samples of all nodes. Those of a node that has failed stay until they are too old. */
export class History {
  /** @type {Map<number, Map<string, any>>} By second, then by node. */
  #seconds = new Map();
  #fetchedAt = -Infinity;
  #end = 0;

  /** @returns {number} */
  missingSeconds() {
    return Math.min(SECONDS_MAX, Math.ceil((performance.now() - this.#fetchedAt) / 1000) + 5);
  }

  /** @type {(nodes: {node: string, samples: any[]}[], now: number) => void} */
  add(nodes, now) {
    this.#fetchedAt = performance.now();
    let newest = 0;
    for (const { node, samples } of nodes) {
      for (const sample of samples) {
        if (!this.#seconds.has(sample.time)) this.#seconds.set(sample.time, new Map());
        this.#seconds.get(sample.time).set(node, sample);
        newest = Math.max(newest, sample.time);
      }
    }
    const settled = Math.floor((now - SETTLE_MS) / 1000);
    const isWhole = (time) => this.#seconds.get(time)?.size >= nodes.length;
    this.#end = [settled, settled - 1].find(isWhole) ?? Math.min(newest, settled - 1);
    for (const time of this.#seconds.keys()) if (time <= this.#end - SECONDS_MAX) this.#seconds.delete(time);
  }

  /** @returns {{time: number, nodes: Map<string, any>}[]} Oldest first. */
  seconds() {
    const all = [...this.#seconds].filter(([time]) => time <= this.#end);
    return all.map(([time, nodes]) => ({ time, nodes })).sort((a, b) => a.time - b.time);
  }

  /** @type {(node: string) => any} */
  latest(node) {
    return this.#seconds.get(this.#end)?.get(node);
  }
}

/** The second under the pointer, as a share of the plots' width; all plots show the same one. */
let pointer = null;
let redraw = () => {};
for (const canvas of document.querySelectorAll('.plot canvas')) {
  canvas.addEventListener('pointermove', (event) => { pointer = event.offsetX / canvas.clientWidth; redraw(); });
  canvas.addEventListener('pointerleave', () => { pointer = null; redraw(); });
}

/** @type {(cluster: any, history: History) => void} */
export function showPlots(cluster, history) {
  const seconds = history.seconds();
  if (seconds.length === 0) return;
  const each = (value) => seconds.map(({ nodes }) => value([...nodes.values()]));
  const total = (field) => each((samples) => sum(samples.map((sample) => sample[field])));
  const worst = (field) => each((samples) => Math.max(...samples.map((sample) => sample[field])));
  const stacked = (field) => {
    let below = seconds.map(() => 0);
    return cluster.shards.map(({ color, nodes: members }) => {
      const base = below;
      below = seconds.map(({ nodes }, index) => base[index] + sum(members.map(({ id }) => nodes.get(id)?.[field] ?? 0)));
      return { color, base, values: below };
    });
  };
  const [hits, misses, p50, p99] = [total('hits'), total('misses'), worst('p50_ns'), worst('p99_ns')];
  const [commands, memory] = [total('commands'), total('memory_bytes')];
  const ratio = hits.map((hit, index) => hit / (hit + misses[index]));
  const limits = cluster.shards.flatMap((shard) => shard.nodes).map(({ status }) => Math.min(status?.max_memory_bytes || Infinity, status?.resident?.limit_bytes || Infinity));
  const limit = limits.every(Number.isFinite) ? `of ${bytes(sum(limits))}` : 'with replicas';
  const saved = sum(cluster.shards.flatMap((shard) => shard.nodes).map((node) => node.status?.compression_saved_bytes ?? 0));
  const saving = saved > 0 ? `, ${bytes(saved)} saved by compression` : '';
  const plots = {
    throughput: { series: stacked('commands'), format: count, headline: (at) => [count(commands[at]), 'commands/s'] },
    latency: {
      series: [{ color: themeColor('warn'), values: p99 }, { color: themeColor('accent'), values: p50 }],
      format: nanoseconds,
      headline: (at) => (p99[at] ? [nanoseconds(p99[at]), `p99 · p50 ${nanoseconds(p50[at])} · slowest node`] : ['–', 'no commands']),
    },
    'hit-ratio': {
      series: [{ color: themeColor('good'), values: ratio }],
      format: percent,
      top: 1,
      headline: (at) => (Number.isNaN(ratio[at]) ? ['–', 'no lookups'] : [percent(ratio[at]), `${count(misses[at])} misses/s`]),
    },
    memory: { series: stacked('memory_bytes'), format: bytes, base: 1024, headline: (at) => [bytes(memory[at]), limit + saving] },
  };
  const times = seconds.map(({ time }) => time);
  redraw = () => Object.entries(plots).forEach(([id, plot]) => draw(document.getElementById(id), plot, times, cluster.failovers));
  redraw();
}

/** @type {(value: number, base: number) => number} The next round number, in units of a power of `base`. */
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(base));
  const decade = unit * 10 ** Math.floor(Math.log10(Math.max(value / unit, 1)));
  return decade * ([2, 3, 4, 6, 8].find((step) => step * decade >= value) ?? 10);
}

/** @type {(section: HTMLElement, plot: any, times: number[], failovers: any[]) => void} */
function draw(section, { series, format, headline, top, base = 1000 }, times, failovers) {
  const { pen, width, height } = clear(section.querySelector('canvas'));
  const [end, floor] = [times.at(-1), height - 16];
  const span = Math.max(SECONDS_MIN, end - times[0]);
  top ??= roundUp(Math.max(...series.flatMap(({ values }) => values)), base);
  const x = (time) => width * (1 - (end - time) / span);
  const y = (value) => floor - (floor - 14) * (value / top);
  const line = (color, points, dash = []) => {
    Object.assign(pen, { strokeStyle: color, lineJoin: 'round' });
    pen.setLineDash(dash);
    pen.beginPath();
    points.forEach((point) => pen.lineTo(...point));
    pen.stroke();
  };
  for (const value of [0, top / 2, top]) line(themeColor('line'), [[0, y(value)], [width, y(value)]]);
  pen.lineWidth = 1.5;
  for (const { color, values, base: below } of series) {
    const points = (of) => times.map((time, at) => [x(time), y(of?.[at] ?? 0)]).filter((_, at) => !Number.isNaN(values[at]));
    Object.assign(pen, { fillStyle: color, globalAlpha: below ? 0.3 : 0.1 });
    pen.beginPath();
    [...points(values), ...points(below).reverse()].forEach((point) => pen.lineTo(...point));
    pen.fill();
    pen.globalAlpha = 1;
    line(color, points(values));
  }
  pen.lineWidth = 1;
  const mark = (time, color, dash) => line(color, [[x(time), 14], [x(time), floor]], dash);
  for (const { time_ms, planned } of failovers) mark(time_ms / 1000, themeColor(planned ? 'muted' : 'bad'), [3, 3]);
  const at = pointer === null ? times.length - 1 : Math.max(0, times.findLastIndex((time) => x(time - 0.5) <= pointer * width));
  if (pointer !== null) mark(times[at], themeColor('text'));

  Object.assign(pen, { fillStyle: themeColor('muted'), font: '10px Inter, system-ui, sans-serif' });
  pen.fillText(format(top), 0, 10);
  pen.fillText(span < 120 ? `${span} s ago` : `${Math.round(span / 60)} min ago`, 0, height - 2);
  pen.textAlign = 'right';
  pen.fillText(pointer === null ? 'now' : new Date(times[at] * 1000).toLocaleTimeString(), width, height - 2);
  const [value, note] = headline(at);
  section.querySelector('p').replaceChildren(value, h('small', note));
}
