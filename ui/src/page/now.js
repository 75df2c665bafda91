// The first screen: what is wrong and since when, the services, and the map of nodes and tasks.
import { board } from './board.js';
import { h } from './draw.js';
import { eventRows } from './events.js';
import { part } from './part.js';
import { schedules } from './schedules.js';
import { ago, byName, bytes, count, cpus, link, mood, table } from './words.js';

// The maximum number of tasks that the map shows one by one.
const CELLS_MAX = 4000;
// Display statuses, worst first, with their labels for tasks.
const STATUS_LABELS = { bad: 'failing', waiting: 'waiting', busy: 'changing', good: 'running', ended: 'stopped' };
const RANKS = Object.keys(STATUS_LABELS);
const cards = new Map();
// Nodes with failing tasks.
const failing = new Set();
// The maximum number of tasks of a node that its card shows one by one.
let cells = 0;

const rank = (object) => RANKS.indexOf(object.mood);

function problem(one) {
  const subject = one.name && h('b', {}, ['node', 'service'].includes(one.of) ? link(`${one.of}/${one.id}`, one.name) : one.name);
  return h('li', { class: one.severity },
    h('b', {}, `${one.severity}:`), subject, one.words, one.since_ms ? [' (for ', ago(one.since_ms), ')'] : '',
    h('div', { class: 'links soft' },
      one.of === 'service' && [link(`service/${one.id}`, `Troubleshoot ${one.name}`), link(`logs/${one.id}`, 'Logs')],
      one.of === 'node' && link(`node/${one.id}`, `Troubleshoot ${one.name}`),
      one.command && h('code', {}, one.command)));
}

function problems() {
  const { problems: all, cures, trouble } = board.cluster;
  if (trouble) return [h('h1', {}, mood('bad', 'Cluster unavailable')), h('p', {}, `${trouble}.`), board.problems.length > 0 && h('ul', { class: 'problems' }, board.problems.map(problem))];
  if (!all) return [h('h1', {}, mood('good', 'No problems'))];
  return [
    h('h1', {}, mood('bad', count(all, 'problem'))),
    h('ul', { class: 'problems' }, board.problems.map(problem)),
    all > board.problems.length && h('p', {}, `Only the worst ${board.problems.length} are listed.`),
    cures.length > 0 && [h('h2', {}, 'What to do'), h('ol', {}, cures.map((cure) => h('li', {}, cure)))],
  ];
}

function services(redraw) {
  const all = [...board.service].filter(([, one]) => !one.is_run);
  if (!all.length) return h('p', {}, 'There are no services yet. ', h('code', {}, 'rswarm service create --name web -p 8080:80 nginx'));
  const { items, find, more } = part('services', all, redraw, ([, one]) => `${one.name} ${one.image} ${one.stack} ${one.hostnames}`,
    ([, a], [, b]) => rank(a) - rank(b) || byName(a.name, b.name));
  return [find, table(['Service', 'Tasks', 'Image', 'Ports', 'Hostnames', 'Update', 'Logs'], items.map(([id, one]) => h('tr', { key: id },
    h('td', {}, mood(one.mood, link(`service/${id}`, one.name))),
    h('td', {}, one.total ? `${one.completed} of ${one.total} completed` : `${one.running} of ${one.desired}`),
    h('td', {}, one.image),
    h('td', {}, one.ports),
    h('td', {}, one.hostnames.replaceAll(',', ', ')),
    h('td', {}, one.update?.is_open ? one.update.state.replaceAll('_', ' ') : ''),
    h('td', {}, link(`logs/${id}`, 'Logs'))))), more];
}

// A node's card with its tasks. It is rebuilt only when it has changed.
function card(id) {
  const node = board.node.get(id);
  const tasks = [...board.on.get(id) || []].map((task) => [task, board.task.get(task)]).filter(([, task]) => !task.is_past);
  const sums = RANKS.map((mood) => [mood, tasks.filter(([, task]) => task.mood === mood).length]).filter(([, sum]) => sum);
  const words = sums.map(([mood, sum]) => `${sum} ${STATUS_LABELS[mood]}`).join(', ');
  tasks.sort(([, a], [, b]) => rank(a) - rank(b) || byName(a.name, b.name));
  return h('li', { key: id },
    node ? mood(node.mood, link(`node/${id}`, node.name)) : mood('waiting', 'Unscheduled'),
    node && h('div', { class: 'load' },
      [node.is_leader ? 'leader' : node.role, node.status !== 'ready' && node.status, node.availability !== 'active' && node.availability].filter(Boolean).join(', '),
      h('br'), `${cpus(node.reserved_nano_cpus)} of ${count(cpus(node.nano_cpus), 'CPU')}, ${bytes(node.reserved_memory_bytes)} of ${bytes(node.memory_bytes)} reserved`),
    h('div', {}, tasks.length ? `${count(tasks.length, 'task')}: ${words}` : 'no tasks'),
    // The text above conveys the same to screen readers.
    h('div', { class: 'cells', 'aria-hidden': 'true' }, tasks.slice(0, cells).map(([task, { name, mood, state, words }]) =>
      h('i', { class: mood, title: `${name}: ${words || state}`, 'data-task': task }))));
}

function map(redraw) {
  for (const id of board.touched) {
    cards.delete(id);
    const fails = [...board.on.get(id) || []].some((task) => board.task.get(task).mood === 'bad');
    failing[fails ? 'add' : 'delete'](id);
  }
  board.touched.clear();
  const waiting = [...board.on.get('') || []].some((task) => !board.task.get(task).is_past);
  const ids = [...board.node.keys()];
  // Tasks without a node come first.
  if (waiting) ids.push('');
  const order = (a, b) => {
    if (!a || !b) return a ? 1 : -1;
    const [one, other] = [board.node.get(a), board.node.get(b)];
    return rank(one) - rank(other) || failing.has(b) - failing.has(a) || byName(one.name, other.name);
  };
  const { items, find, more } = part('nodes', ids, redraw, (id) => board.node.get(id)?.name || '', order);
  const share = Math.ceil(CELLS_MAX / Math.max(1, items.length));
  if (share !== cells) cards.clear();
  cells = share;
  for (const id of items) if (!cards.has(id)) cards.set(id, card(id));
  return [find, h('ul', { class: 'map', onclick: open }, items.map((id) => cards.get(id))), more];
}

function open({ target }) {
  const task = board.task.get(target.dataset.task);
  if (task) location.hash = `#/service/${task.service}`;
}

// The map is drawn one frame after the rest of the screen, because each takes long.
let hasDrawn = false;

export function now(_, redraw) {
  const isComplete = hasDrawn;
  hasDrawn = true;
  if (!isComplete) redraw();
  return {
    title: board.cluster.problems ? count(board.cluster.problems, 'problem') : 'No problems',
    content: [
      problems(),
      h('h2', {}, 'Services'), services(redraw),
      schedules(redraw),
      h('h2', {}, 'Nodes and their tasks'), isComplete && map(redraw),
      h('h2', {}, 'Recent events'), eventRows([...board.event.values()].slice(-10).toReversed()),
    ],
  };
}

now.leave = () => {
  hasDrawn = false;
};
