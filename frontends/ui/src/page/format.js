// Formats times, sizes and counts.

const UNITS = [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]];
// Created once, because creating a formatter costs a hundred times as much as using it.
const DATE_TIME = new Intl.DateTimeFormat([], { dateStyle: 'medium', timeStyle: 'medium' });
const NUMBER = new Intl.NumberFormat('en-US');

// How far the cluster's clock is ahead of the browser's.
let clockOffset = 0;

export function setClock(date) {
  const difference = Date.parse(date) - Date.now();
  // The server's time has one-second resolution.
  if (Math.abs(difference) > 2000) clockOffset = difference;
}

export const now = () => Date.now() + clockOffset;

// A rough duration: `3 minutes`.
export function formatDuration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const [unit, size] = UNITS.find(([, size]) => seconds >= size) || UNITS.at(-1);
  return plural(Math.floor(seconds / size), unit);
}

export function formatRelative(ms) {
  const age = now() - ms;
  if (Math.abs(age) < 3000) return 'just now';
  return age < 0 ? `in ${formatDuration(-age)}` : `${formatDuration(age)} ago`;
}

export function formatBytes(bytes) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${+(bytes / 1024 ** unit).toFixed(1)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

const isDate = (ms) => !Number.isNaN(new Date(ms).getTime());

export const formatTime = (ms) => new Date(ms).toTimeString().slice(0, 8);
export const formatDateTime = (ms) => isDate(ms) ? DATE_TIME.format(ms) : 'unknown';
export const formatNumber = (number) => NUMBER.format(number);
export const plural = (number, one, many = `${one}s`) => `${formatNumber(number)} ${number === 1 ? one : many}`;
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Compares names in natural sort order: `web.2` before `web.10`.
export const compareNames = new Intl.Collator(undefined, { numeric: true }).compare;
