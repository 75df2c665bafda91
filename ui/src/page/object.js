// A service or a node: its state with the reason, its update, and its tasks.
import { board } from './board.js';
import { charts } from './chart.js';
import { h } from './draw.js';
import { first, part } from './part.js';
import { ago, byName, bytes, count, cpus, exact, link, mood, send, table } from './words.js';

// The explanation of the object that is shown, as `rswarm why` gives it.
let reason = { id: null, explanation: null };
// The refresh interval for the explanation.
const REFRESH_MS = 3000;
// The facts of an explanation that the page does not show elsewhere.
const ADVICE = ['Trouble', 'Problem', 'What to do', 'Autoscaling', 'Load', 'Replaced'];
// The maximum number of slots that an update shows one by one.
const SLOTS_MAX = 1000;

async function explain(kind, id, redraw) {
  if (reason.id !== id) reason = { id, explanation: null, at: 0 };
  const entry = reason;
  if (entry.isLoading || Date.now() - entry.at < REFRESH_MS) return;
  entry.isLoading = true;
  try {
    const response = await fetch(`/why?type=${kind}&of=${id}`);
    entry.explanation = response.ok ? await response.json() : { failed: await response.text() };
  } catch {
    entry.explanation = { failed: 'connection lost' };
  }
  Object.assign(entry, { isLoading: false, at: Date.now() });
  if (entry === reason) redraw();
}

function why({ id, explanation }, wanted) {
  if (id !== wanted || !explanation) return h('p', { class: 'soft' }, 'Loading…');
  if (explanation.failed) return h('p', { class: 'soft' }, `Cannot load the explanation: ${explanation.failed}`);
  const waits = explanation.Waits.map(({ Who, What, Since }) => h('li', {}, `${Who} waits for ${What}`, Since && [' (for ', ago(Date.parse(Since)), ')']));
  const refusals = explanation.Refusals.map(({ Reason }) => h('li', {}, Reason));
  const facts = Object.entries(explanation.Facts).filter(([name]) => ADVICE.includes(name));
  return [
    h('p', {}, `${explanation.Name} ${explanation.Summary}.`),
    facts.map(([name, text]) => h('p', {}, h('strong', {}, `${name}: `), text)),
    waits.length > 0 && h('ul', {}, waits),
    refusals.length > 0 && [h('p', {}, explanation.Type === 'node' ? 'It accepts no new tasks:' : 'No node can run it:'), h('ul', {}, refusals)],
    explanation.Nearest && h('p', {}, `Nearest: ${explanation.Nearest}.`),
    explanation.History.length > 0 && h('details', {}, h('summary', {}, 'History'), table(['Time', 'Object', 'Event', 'By', 'Why'],
      explanation.History.toReversed().map((past) => h('tr', {},
        h('td', {}, exact(Date.parse(past.At))), h('td', {}, past.Who), h('td', {}, past.What), h('td', {}, past.By),
        h('td', { class: 'wide' }, past.Why))))),
  ];
}

// Failing and waiting tasks come first.
const needsAttention = (task) => !task.is_past && (task.mood === 'bad' || task.mood === 'waiting');

function tasks(ids, redraw) {
  const all = [...ids || []].map((id) => [id, board.task.get(id)]);
  if (!all.length) return h('p', {}, 'There are no tasks.');
  const order = ([, a], [, b]) => needsAttention(b) - needsAttention(a) || byName(a.name, b.name) || b.since_ms - a.since_ms;
  const nodeName = ({ node }) => node && (board.node.get(node)?.name || node);
  const { items, find, more } = part('tasks', all, redraw, ([, one]) => `${one.name} ${one.state} ${one.words} ${nodeName(one)}`, order);
  return [find, table(['Task', 'State', 'Node', 'Since', 'Failures', 'Reason', 'Logs'], items.map(([id, task]) => h('tr', { key: id },
    h('td', {}, link(`service/${task.service}`, task.name)),
    h('td', {}, mood(task.mood, task.state, task.is_past && ', replaced', task.is_outdated && ', outdated')),
    h('td', {}, task.node && link(`node/${task.node}`, nodeName(task))),
    h('td', {}, ago(task.since_ms)),
    h('td', {}, task.failures || ''),
    h('td', { class: 'wide' }, task.words),
    h('td', {}, link(`logs/${id}`, 'Logs'))))), more];
}

// The slots of a service: which run the newest spec, which still have an earlier one, and which have failed.
function update({ update: one }, ids) {
  if (!one) return null;
  const slots = [...ids || []].map((id) => board.task.get(id)).filter((task) => !task.is_past);
  const current = slots.filter((task) => !task.is_outdated);
  return [
    h('h2', {}, 'Update'),
    h('p', {}, `${one.state.replaceAll('_', ' ')} `, ago(one.since_ms), ' ago', one.words && `: ${one.words}`),
    one.is_open && [
      h('p', {}, `${current.length} of ${count(slots.length, 'task')} up to date, ${count(current.filter((task) => task.mood === 'good').length, 'running', 'running')}.`),
      h('div', { class: 'cells', 'aria-hidden': 'true' }, first(slots, SLOTS_MAX, (a, b) => byName(a.name, b.name)).map((task) => h('i', { class: task.is_outdated ? 'ended' : task.mood, title: task.name }))),
    ],
    board.task.has(one.failed_task) && h('p', {}, link(`logs/${one.failed_task}`, `Logs of failed task ${board.task.get(one.failed_task).name}`)),
  ];
}

// The result of the last button press, and its service.
let pressed = {};

function buttons(id, { update: one, revision }, redraw) {
  const press = (button) => async () => {
    pressed = { id, words: 'Working…', isPending: true };
    redraw();
    try {
      await send('/update', { service: id, revision, button });
      pressed = { id, words: 'Done.' };
    } catch (error) {
      pressed = { id, words: error.message };
    }
    redraw();
  };
  const button = (name, words) => h('button', { type: 'button', disabled: pressed.isPending, onclick: press(name) }, words);
  return h('p', { class: 'buttons' },
    one?.is_open && (one.is_paused ? button('resume', 'Resume update') : button('pause', 'Pause update')),
    revision > 1 && button('rollback', 'Roll back'),
    h('span', { role: 'status' }, pressed.id === id && pressed.words));
}

const notFound = (kind) => ({ title: `No ${kind}`, content: [h('h1', {}, `This ${kind} no longer exists`), h('p', {}, link('', 'Back'))] });

export function service(id, redraw) {
  const one = board.service.get(id);
  if (!one) return notFound('service');
  explain('service', id, redraw);
  const runs = one.total ? `${one.completed} of ${one.total} completed` : `${one.running} of ${count(one.desired, 'task')} running`;
  return {
    title: one.name,
    content: [
      h('h1', {}, mood(one.mood, one.name)),
      h('p', {}, [runs, one.image, one.ports, one.hostnames.replaceAll(',', ', '), one.stack && `stack ${one.stack}`, `revision ${one.revision}`].filter(Boolean).join(' · ')),
      h('p', {}, link(`logs/${id}`, 'Logs of all tasks')),
      why(reason, id),
      update(one, board.of.get(id)),
      buttons(id, one, redraw),
      board.of.get(id)?.size > 0 && charts(id, [...board.of.get(id)], redraw),
      h('h2', {}, 'Tasks'), tasks(board.of.get(id), redraw),
    ],
  };
}

export function node(id, redraw) {
  const one = board.node.get(id);
  if (!one) return notFound('node');
  explain('node', id, redraw);
  return {
    title: one.name,
    content: [
      h('h1', {}, mood(one.mood, one.name)),
      h('p', {}, `${one.is_leader ? 'leader' : one.role} · ${one.status} for `, ago(one.since_ms), ` · ${one.availability}`, one.words && ` · ${one.words}`),
      h('p', {}, `${cpus(one.reserved_nano_cpus)} of ${count(cpus(one.nano_cpus), 'CPU')} and ${bytes(one.reserved_memory_bytes)} of ${bytes(one.memory_bytes)} are reserved.`),
      why(reason, id),
      charts(id, [], redraw),
      h('h2', {}, 'Tasks'), tasks(board.on.get(id), redraw),
    ],
  };
}
