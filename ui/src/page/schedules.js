// The overview's tables of cron jobs and backups.
import { board } from './board.js';
import { h } from './draw.js';
import { part } from './part.js';
import { ago, byName, bytes, exact, link, mood, table } from './words.js';

const describe = (run) => `${exact(run.at_ms)}: ${run.state}${run.message && `, ${run.message}`}`;

function section(title, { items, find, more }, columns, cells) {
  const row = (item) => h('tr', {}, cells(item).map((cell, at) => h('td', { class: columns[at] === 'Details' && 'wide' }, cell)));
  return (find || items.length > 0) && [h('h2', {}, title), find, table(columns, items.map(row)), more];
}

function cronJob({ name, schedule, next_ms, runs }) {
  const last = runs.findLast((run) => run.state !== 'skipped');
  const kept = runs.findLast((run) => run.service);
  const results = runs.map((run) => h('i', {
    class: run.status, role: 'img', title: describe(run),
    onclick: () => run.service && location.assign(`#/logs/${run.service}`),
  }));
  return [mood(last?.status || 'waiting', name), schedule, next_ms ? exact(next_ms) : 'suspended',
    h('div', { class: 'cells' }, results), last && describe(last), kept && link(`logs/${kept.service}`, 'Logs')];
}

const backup = (one) => [mood(one.status, one.volume || '(cluster)'), one.state,
  one.last_ms ? [ago(one.last_ms), ` ago, ${bytes(one.bytes)}`] : 'none recorded', one.next_ms && exact(one.next_ms), one.destinations, one.error];

export const schedules = (redraw) => [
  section('Cron jobs', part('cron jobs', [...board.job.values()], redraw, (one) => one.name, (a, b) => byName(a.name, b.name)),
    ['Cron job', 'Schedule', 'Next', 'Results', 'Details', 'Logs'], cronJob),
  section('Backups', part('backups', board.backups, redraw, (one) => one.volume),
    ['Volume', 'State', 'Last backup', 'Next', 'Destinations', 'Details'], backup),
];
