// Deploys a Compose file: first the plan, and then exactly that plan.
import { h } from './draw.js';
import { byName, link, send, table } from './words.js';
import { board } from './board.js';
import { part } from './part.js';

const draft = { name: '', text: '', prune: false };
// The response to the last request: a plan, a result, or an error.
let result = {};

async function request(path, content, redraw) {
  result = { isPending: true };
  redraw();
  try {
    result = await send(path, content);
  } catch (error) {
    result = { failed: error.message };
  }
  redraw();
}

// Selects a line of the text.
function selectLine(line) {
  const field = document.getElementById('text');
  const start = field.value.split('\n').slice(0, line - 1).join('\n').length + (line > 1 ? 1 : 0);
  const end = field.value.indexOf('\n', start);
  field.focus();
  field.setSelectionRange(start, end < 0 ? field.value.length : end);
}

const diagnostic = ({ line, text, is_refused: isRefused }) => h('li', {},
  h('button', { type: 'button', onclick: () => selectLine(line) }, `Line ${line}`), ` ${isRefused ? 'error: ' : ''}${text}`);

function plan({ plan: one, diff, warnings, is_settled: isSettled }, redraw) {
  const { items: moves, more } = part('tasks', one.tasks.filter(({ what }) => what !== 'stays'), redraw);
  return [
    h('h2', {}, 'Plan'),
    warnings.map((warning) => h('p', { class: 'note' }, warning)),
    diff.length ? h('pre', {}, diff.join('\n')) : h('p', {}, 'No changes to the desired state.'),
    moves.length > 0 && table(['Task', 'Now', 'Then', 'Effect'], moves.map((task) => h('tr', {},
      h('td', {}, task.name), h('td', {}, task.now || '–'), h('td', {}, task.then || '–'), h('td', {}, task.what)))),
    more,
    !isSettled && h('p', { class: 'note' }, 'With this plan, the cluster will NOT reach the desired state.'),
    h('p', {}, h('button', { type: 'button', onclick: () => request('/apply', { plan: one.plan }, redraw) }, 'Apply plan')),
  ];
}

function outcome(redraw) {
  if (result.isPending) return h('p', {}, 'Working…');
  if (result.failed) return [h('h2', {}, 'Failed'), h('p', { class: 'note' }, result.failed)];
  if (result.objects) {
    const services = [...board.service].filter(([, one]) => one.stack === draft.name).sort(([, a], [, b]) => byName(a.name, b.name));
    return [
      h('h2', {}, 'Applied'), result.warnings.map((warning) => h('p', { class: 'note' }, warning)),
      h('ul', {}, result.objects.map((line) => h('li', {}, line))),
      h('p', {}, services.map(([id, one]) => [link(`service/${id}`, one.name), ' '])),
    ];
  }
  return [
    result.remarks?.length > 0 && [h('h2', {}, 'Errors and warnings'), h('ul', {}, result.remarks.map(diagnostic))],
    result.plan && plan(result, redraw),
  ];
}

export function deploy(_, redraw) {
  // A plan belongs to the text from which it was made.
  const change = (name, value) => {
    draft[name] = value;
    result = {};
    redraw();
  };
  const submit = (event) => {
    event.preventDefault();
    request('/plan', draft, redraw);
  };
  return {
    title: 'Deploy',
    content: [
      h('h1', {}, 'Deploy a stack'),
      h('form', { onsubmit: submit },
        h('label', { for: 'name' }, 'Stack'),
        h('input', { id: 'name', required: true, value: draft.name, oninput: ({ target }) => change('name', target.value) }),
        h('label', {}, h('input', { type: 'checkbox', checked: draft.prune, onchange: ({ target }) => change('prune', target.checked) }),
          ' Remove objects that are no longer in the file'),
        h('label', { for: 'text', class: 'whole-line' }, 'Compose file'),
        h('textarea', { id: 'text', required: true, rows: 16, spellcheck: 'false', oninput: ({ target }) => change('text', target.value) }, draft.text),
        h('button', { disabled: result.isPending }, 'Show plan')),
      h('div', { role: 'status' }, outcome(redraw)),
    ],
  };
}
