// The hit ratio at other sizes, and the memory and misses of each key pattern.

import { bar, bytes, clear, duration, empty, h, percent, show, table, themeColor, titled } from './view.js';

/** A pattern needs this share of the memory or of the reads. */
const SHARE_MIN = 0.005;
const MARGIN = { side: 34, top: 22, bottom: 24 };

/** @type {(share: number | null | undefined) => HTMLElement | string} */
const whole = (share) => (share == null ? titled(h('span.muted', '–'), 'Too few samples') : `${Math.round(100 * share)}%`);

/** @type {(size: any) => string} */
function label({ hit_ratio: ratio, status }) {
  if (ratio === null) return 'too small';
  return percent(ratio) + (status === 'provisional' ? '*' : '');
}

/** @type {(canvas: HTMLCanvasElement, sizes: any[]) => void} */
function drawCurve(canvas, sizes) {
  const { pen, width, height } = clear(canvas);
  const ratios = sizes.map((size) => size.hit_ratio).filter((ratio) => ratio !== null);
  const highest = Math.max(...ratios);
  // A flat curve must look flat.
  const span = Math.max(0.1, 1.15 * (highest - Math.min(...ratios)));
  const base = height - MARGIN.bottom;
  const points = sizes.map((size, index) => ({
    size,
    x: MARGIN.side + (index * (width - 2 * MARGIN.side)) / (sizes.length - 1),
    y: size.hit_ratio === null ? base : MARGIN.top + ((highest - size.hit_ratio) / span) * (base - MARGIN.top),
  }));
  const line = (from, to, color, isDashed) => {
    pen.strokeStyle = themeColor(color);
    pen.setLineDash(isDashed ? [4, 4] : []);
    pen.beginPath();
    pen.moveTo(from.x, from.y);
    pen.lineTo(to.x, to.y);
    pen.stroke();
  };
  line({ x: 0, y: base }, { x: width, y: base }, 'line', false);
  const known = points.filter(({ size }) => size.hit_ratio !== null);
  pen.lineWidth = 2;
  for (let index = 1; index < known.length; index++) {
    const ends = [known[index - 1], known[index]];
    line(...ends, 'accent', ends.some(({ size }) => size.status === 'provisional'));
  }
  pen.lineWidth = 1;
  pen.textAlign = 'center';
  for (const { size, x, y } of points) {
    const isNow = size.factor === 1;
    if (isNow) line({ x, y }, { x, y: base }, 'good', false);
    pen.fillStyle = themeColor(isNow ? 'good' : 'accent');
    pen.beginPath();
    if (size.hit_ratio !== null) pen.arc(x, y, isNow ? 5 : 3, 0, 2 * Math.PI);
    pen.fill();
    pen.font = `${isNow ? 600 : 400} 12px ${getComputedStyle(canvas).fontFamily}`;
    pen.fillStyle = themeColor(isNow ? 'good' : 'text');
    // The curve rises to the right.
    pen.fillText(label(size), x - 7, y - 11);
    pen.fillStyle = themeColor(isNow ? 'good' : 'muted');
    pen.fillText(bytes(size.memory_bytes) + (isNow ? ' now' : ''), x, height - 6);
  }
  canvas.setAttribute('aria-label', sizes.map((size) => `${bytes(size.memory_bytes)}: ${label(size)}`).join(', '));
}

/** @type {(report: any) => void} */
function showCurve({ sizes, unknown, seconds, reads, unreachable }) {
  const canvas = document.querySelector('#curve canvas');
  canvas.hidden = unknown !== null;
  if (!canvas.hidden) drawCurve(canvas, sizes);
  document.querySelector('#curve small').textContent = reads > 0 ? `last ${duration(1000 * seconds)}` : '';
  const notes = [];
  if (unknown) notes.push(unknown.text);
  if (sizes.some(({ status }) => status === 'provisional')) notes.push('* Provisional: this size would not have been full all along.');
  if (unreachable.length > 0) notes.push(`Without ${unreachable.map(({ address }) => address).join(', ')}.`);
  show('#curve div', ...notes.map(empty));
}

/** @type {(report: any) => void} */
function showPatterns({ groups, scanning, scan_age_seconds: age }) {
  document.querySelector('#patterns small').textContent = age >= 10 ? `scanned ${duration(1000 * age)} ago` : '';
  if (groups === null) return show('#patterns div', empty('Patterns need read access to all keys.'));
  const shown = groups.filter((group) => Math.max(group.memory_share, group.read_share) >= SHARE_MIN);
  if (shown.length === 0) return show('#patterns div', empty(scanning ? 'Scanning the keys.' : 'No patterns.'));
  const row = (group) => [
    titled(h('code', group.pattern), group.pattern),
    titled(bar(group.memory_share, 'var(--accent)'), percent(group.memory_share)),
    bytes(group.bytes),
    ...[group.no_ttl_share, group.unread_share, group.hit_ratio].map(whole),
    ...['new', 'deleted', 'expired', 'evicted'].map((cause) => whole(group.miss_causes?.[cause])),
  ];
  const numbers = ['Memory', 'No TTL', 'Unread', 'Hits', 'Misses: new', 'deleted', 'expired', 'evicted'];
  show('#patterns div', table(['Pattern.wide', '', ...numbers.map((title) => `${title}.number`)], shown.map(row)));
}

/** @type {(report: any) => void} */
export function showInsight(report) {
  showCurve(report);
  showPatterns(report);
}
