// The slot map: one band for the owner of each slot, and one for its load.

import { clear, count, themeColor } from './view.js';

const SLOTS = 16384;
const [loadBand, ownerBand, detail] = ['slot-load', 'slot-owners', 'slot-detail'].map((id) => document.getElementById(id));
/** The shard of each slot. */
const owners = new Array(SLOTS);
/** Requests per second for each run of `width` slots. */
let load = { width: SLOTS, rates: [0] };
let pointedSlot = null;

for (const band of [loadBand, ownerBand]) {
  band.addEventListener('pointermove', (event) => {
    pointedSlot = Math.max(0, Math.min(SLOTS - 1, Math.floor((SLOTS * event.offsetX) / band.clientWidth)));
    describe();
  });
  band.addEventListener('pointerleave', () => { pointedSlot = null; describe(); });
}

function describe() {
  const run = pointedSlot === null ? load.rates.indexOf(Math.max(...load.rates)) : Math.floor(pointedSlot / load.width);
  const [first, rate] = [run * load.width, load.rates[run]];
  const text = `${first}–${first + load.width - 1} · ${owners[pointedSlot ?? first]?.name ?? 'no owner'} · ${count(rate)} requests/s`;
  detail.textContent = pointedSlot !== null ? `Slots ${text}` : rate >= 1 ? `Busiest: slots ${text}` : 'No requests';
}

/** @type {(cluster: any) => void} */
export function showSlotOwners(cluster) {
  const { pen, width, height } = clear(ownerBand);
  const paint = (color, ranges, top = 0) => {
    pen.fillStyle = color;
    for (const [first, last] of ranges) pen.fillRect((width * first) / SLOTS, top, Math.max(1, (width * (last + 1 - first)) / SLOTS), height);
  };
  owners.fill(undefined);
  paint(themeColor('line'), [[0, SLOTS - 1]]);
  for (const shard of cluster.shards) {
    shard.slots.forEach(([first, last]) => owners.fill(shard, first, last + 1));
    paint(shard.color, shard.slots);
  }
  // A moving slot has its target's colour in its lower half.
  for (const { state, to, slots } of cluster.migrations) {
    if (state === 'running') paint(cluster.shardById.get(to)?.color ?? themeColor('line'), slots, height / 2);
  }
}

/** @type {(body: {slots_per_entry: number, requests_per_second: number[]}) => void} */
export function showSlotLoad(body) {
  load = { width: body.slots_per_entry, rates: body.requests_per_second };
  const { pen, width, height } = clear(loadBand);
  // Bars of about four pixels, each the sum of some runs.
  const runs = 2 ** Math.max(0, Math.round(Math.log2((4 * load.rates.length) / Math.max(width, 1))));
  const bars = new Array(Math.ceil(load.rates.length / runs)).fill(0);
  load.rates.forEach((rate, run) => { bars[Math.floor(run / runs)] += rate; });
  const [top, step] = [Math.max(1, ...bars), width / bars.length];
  bars.forEach((rate, index) => {
    // The square root keeps ordinary slots visible beside a hot one.
    const length = Math.max(1, height * Math.sqrt(rate / top));
    pen.fillStyle = owners[Math.floor(((index + 0.5) * SLOTS) / bars.length)]?.color ?? themeColor('line');
    pen.globalAlpha = 0.45 + (0.55 * length) / height;
    pen.fillRect(index * step, height - length, step - 1, length);
  });
  describe();
}
