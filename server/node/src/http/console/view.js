// Builds elements and formats numbers. Strings only ever become text nodes, so keys and client names cannot be markup.

const PALETTE = ['#5b9df5', '#f2994a', '#3fc1a5', '#b58af5', '#f0719b', '#d4c04a', '#52c4e8', '#8fc45a'];

/** @typedef {Node | string | null | undefined | false} Child */

/**
 * @param {string} selector A tag with classes: `td.number`.
 * @param {...Child} children
 * @returns {HTMLElement}
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElement(tag);
  element.classList.add(...classes);
  element.append(...children.filter(Boolean));
  return element;
}

/** @type {(element: HTMLElement, title: string) => HTMLElement} */
export const titled = (element, title) => Object.assign(element, { title });

/** @type {(element: HTMLElement, color: string) => HTMLElement} */
export function colored(element, color) {
  element.style.setProperty('--color', color);
  return element;
}

/** @type {(share: number, color: string) => HTMLElement} */
export function bar(share, color) {
  const element = colored(h('div.bar', h('div')), color);
  element.style.setProperty('--share', `${Math.min(100, 100 * share || 0).toFixed(1)}%`);
  return element;
}

/**
 * @param {string[]} columns Titles, each with optional classes: `Keys.number`.
 * @param {Child[][]} rows
 * @returns {HTMLElement}
 */
export function table(columns, rows) {
  const cell = (tag, column, content) => h([tag, ...columns[column].split('.').slice(1)].join('.'), content);
  const head = h('tr', ...columns.map((title, column) => cell('th', column, title.split('.')[0])));
  return h('table', head, ...rows.map((row) => h('tr', ...row.map((content, column) => cell('td', column, content)))));
}

/** @type {(text: string) => HTMLElement} */
export const empty = (text) => h('p.empty', text);

/**
 * Replaces an element's children, unless they are the same or the user has selected text among them.
 * @param {string} selector
 * @param {...Node} children
 */
export function show(selector, ...children) {
  const [target, selection] = [document.querySelector(selector), getSelection()];
  const isSame = target.childNodes.length === children.length && children.every((child, index) => child.isEqualNode(target.childNodes[index]));
  if (!isSame && (selection.isCollapsed || !target.contains(selection.anchorNode))) target.replaceChildren(...children);
}

/** @type {(index: number) => string} */
export const shardColor = (index) => PALETTE[index] ?? `hsl(${(index * 137.5) % 360} 60% 62%)`;

/** @type {(name: string) => string} */
export const themeColor = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`);

/** @type {(shard: {name: string, color: string} | undefined) => HTMLElement} */
export const shardName = (shard) => (shard ? colored(h('span.name', shard.name), shard.color) : h('span.muted', 'Removed shard'));

/**
 * Sizes a canvas for the display and clears it.
 * @param {HTMLCanvasElement} canvas
 * @returns {{pen: CanvasRenderingContext2D, width: number, height: number}}
 */
export function clear(canvas) {
  const { clientWidth: width, clientHeight: height } = canvas;
  [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
  const pen = canvas.getContext('2d');
  pen.scale(devicePixelRatio, devicePixelRatio);
  return { pen, width, height };
}

/** @type {(step: number, units: string[]) => (value: number) => string} */
const scaled = (step, units) => (value) => {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return `${unit === 0 ? Math.round(value) : Number(value.toPrecision(3))}${units[unit]}`;
};

export const count = scaled(1000, ['', 'k', 'M', 'G']);
export const bytes = scaled(1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']);
export const nanoseconds = scaled(1000, [' ns', ' µs', ' ms', ' s']);

/** @type {(share: number) => string} */
export const percent = (share) => `${Number((100 * share).toFixed(1))}%`;

/** @type {(number: number, noun: string) => string} */
export const plural = (number, noun) => `${number.toLocaleString('en')} ${noun}${number === 1 ? '' : 's'}`;

/** @type {(values: number[]) => number} */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** @type {(milliseconds: number) => string} */
export function duration(milliseconds) {
  const seconds = Math.max(0, milliseconds / 1000);
  const [size, unit] = [[86400, 'd'], [3600, 'h'], [60, 'min']].find(([size]) => seconds >= size) ?? [1, 's'];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** @type {(time: number, now: number) => HTMLElement} Both in milliseconds since the epoch. */
export const ago = (time, now) => titled(h('span.muted', `${duration(now - time)} ago`), new Date(time).toLocaleString());
