// Formats times, sizes and states.
import { h } from './draw.js';

const UNITS = [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]];

// A rough duration: `3 minutes`.
export function formatDuration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const [unit, size] = UNITS.find(([, size]) => seconds >= size) || ['second', 1];
  const count = Math.floor(seconds / size);
  return `${count} ${unit}${count === 1 ? '' : 's'}`;
}

// The offset of the cluster's clock from the browser's.
let ahead = 0;

export function setClock(date) {
  const difference = Date.parse(date) - Date.now();
  // The server's time has one-second resolution.
  if (Math.abs(difference) > 2000) ahead = difference;
}

export const now = () => Date.now() + ahead;

// Created once, because creating a formatter costs a hundred times as much as using it.
const CLOCK = new Intl.DateTimeFormat([], { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
const EXACT = new Intl.DateTimeFormat([], { dateStyle: 'medium', timeStyle: 'medium' });

export const clock = (ms) => CLOCK.format(ms);
export const exact = (ms) => EXACT.format(ms);

// A relative time, with the exact time as a tooltip.
export const ago = (ms) => ms ? h('time', { datetime: new Date(ms).toISOString(), title: exact(ms) }, formatDuration(now() - ms)) : '';

export function bytes(count) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(1, count)) / 10));
  return `${+(count / 1024 ** unit).toFixed(1)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

export const cpus = (nanos) => +(nanos / 1e9).toFixed(1);

// A status with a symbol and a color. The text conveys the same to screen readers.
export const mood = (mood, ...words) => h('span', { class: `mood ${mood}` }, ...words);

export const count = (number, one, more = `${one}s`) => `${number} ${number === 1 ? one : more}`;

// Sends a change. Returns the response, or throws the server's error message.
export async function send(path, content) {
  const response = await fetch(path, { method: 'POST', body: JSON.stringify(content) });
  if (!response.ok) throw new Error(await response.text());
  return response.status === 204 ? null : response.json();
}

// Compares names in natural sort order: `web.2` before `web.10`.
export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

export const link = (to, ...words) => h('a', { href: `#/${to}` }, ...words);

export const table = (columns, rows) => h('div', { class: 'scroll' }, h('table', {},
  h('thead', {}, h('tr', {}, columns.map((name) => h('th', { scope: 'col' }, name)))),
  h('tbody', {}, rows)));
