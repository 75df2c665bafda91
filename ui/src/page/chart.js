// CPU and memory usage over the last hour or day: a line for each task, or one for a node.
import { board } from './board.js';
import { h } from './draw.js';
import { bytes, clock } from './words.js';

const SVG = 'http://www.w3.org/2000/svg';
const [WIDTH, HEIGHT] = [600, 120];
const REFRESH_MS = 10_000;
const TASKS_MAX = 30;

let last = { id: null, series: [] };
let isDay = false;

const steps = () => isDay ? 288 : 360;

async function fetchHistory(id, tasks, redraw) {
  if (last.id !== id || last.isDay !== isDay) last = { id, isDay, series: [], at: 0 };
  const entry = last;
  if (Date.now() - entry.at < REFRESH_MS) return;
  entry.at = Date.now();
  const nodes = tasks.length ? new Set(tasks.map((task) => board.task.get(task).node).filter(Boolean)) : [id];
  const query = [...nodes].map((node) => `node=${node}`).concat(tasks.map((task) => `task=${task}`), isDay ? 'day=1' : []).join('&');
  if (!query.includes('node=')) return;
  const response = await fetch(`/history?${query}`).catch(() => null);
  if (response?.ok) entry.series = await response.json();
  if (entry === last) redraw();
}

// A line with gaps for missing samples.
function path(values, max) {
  let isDrawn = false;
  return values.map((value, index) => {
    const command = isDrawn ? 'L' : 'M';
    isDrawn = value !== null;
    return isDrawn ? `${command}${((index + steps() - values.length) * WIDTH / (steps() - 1)).toFixed(1)} ${(HEIGHT - 2 - value / max * (HEIGHT - 6)).toFixed(1)}` : '';
  }).join('');
}

function chart(title, name, write, count) {
  const all = last.series.filter((one) => one[name].some((value) => value !== null));
  if (!all.length) return null;
  const max = all.reduce((max, one) => Math.max(max, ...one[name]), 1);
  const now = all.reduce((sum, one) => sum + (one[name].at(-1) || 0), 0);
  const some = count > TASKS_MAX ? ` of ${TASKS_MAX} of ${count} tasks` : '';
  const caption = `${title}${some}: ${write(now)} now; peak ${write(max)}${last.series.length > 1 ? ' for one task' : ''} in the last ${isDay ? 'day' : 'hour'}`;
  return h('figure', {},
    h('figcaption', {}, caption),
    h('svg', { xmlns: SVG, viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': caption }, all.map((one, index) =>
      h('path', { xmlns: SVG, class: `t${index % 10}`, d: path(one[name], max) },
        h('title', { xmlns: SVG }, board.task.get(one.id)?.name || board.node.get(one.id)?.name)))),
    h('div', { class: 'soft' }, `${clock(all[0].end_ms - steps() * all[0].step_ms)} – ${clock(all[0].end_ms)}`));
}

// Renders the usage charts of `tasks`, or of the node `id` if there are no tasks.
export function charts(id, tasks, redraw) {
  fetchHistory(id, tasks.slice(0, TASKS_MAX), redraw);
  if (last.id !== id) return null;
  const toggleRange = () => {
    isDay = !isDay;
    redraw();
  };
  return h('div', { class: 'charts' },
    h('p', { class: 'buttons' }, h('button', { type: 'button', 'aria-pressed': String(isDay), onclick: toggleRange }, 'Last day')),
    chart('CPU', 'milli_cpus', (value) => `${+(value / 1000).toFixed(2)}`, tasks.length),
    chart('Memory', 'memory_kib', (value) => bytes(value * 1024), tasks.length));
}
