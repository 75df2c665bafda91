// Displays a log stream. Only the visible lines are in the DOM, so any number of lines is fine.
import { button, iconButton, link, message, notice, preformatted } from './components.js';
import { h, render, update } from './dom.js';
import { formatDateTime, formatTime, now } from './format.js';
import { lineKey } from './log-stream.js';
import { objectUrl } from './routes.js';

const LINE_HEIGHT = 20;
// The lines that are rendered above and below the visible ones.
const OVERSCAN = 10;
const CONTEXT_MS = 30_000;
// The same virtual node is reused, so rendering the page leaves its contents alone.
const VIEWPORT = h('div', { class: 'log-lines console', tabindex: 0, role: 'region', 'aria-label': 'Log lines', onscroll: onScroll, onkeydown: onKey });

let stream = null;

// Returns the stream for a key, and closes the previous one.
export function useLogStream(key, create) {
  if (stream?.key !== key) {
    stream?.close();
    stream = Object.assign(create(), { key });
  }
  return stream;
}

export const logView = () => [
  stream.error && notice('bad', message(stream.error.message)),
  VIEWPORT,
  // Screen readers announce the line that the arrow keys select.
  h('div', { role: 'status' }, stream.selected && lineDetails(stream.selected)),
];

export const saveButton = () => button('Save', save, { disabled: !stream.matches.length });

// Compiles a pattern. Returns null if it is empty or invalid.
export function compilePattern(text, isRegex, flags = 'i') {
  try {
    return text ? new RegExp(isRegex ? text : text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'), flags) : null;
  } catch {
    return null;
  }
}

// Renders the visible lines, or closes the stream if the page no longer shows it.
export function renderLogLines() {
  const viewport = document.querySelector('.log-lines');
  if (!viewport) {
    stream?.close();
    stream = null;
    return;
  }
  if (!viewport.firstChild) viewport.append(document.createElement('ol'), document.createElement('div'));
  const [rows, spacer] = viewport.children;
  const height = stream.matches.length * LINE_HEIGHT;
  const bottom = Math.max(0, height - viewport.clientHeight);
  const centered = stream.isAnchored && Math.max(0, stream.matches.indexOf(stream.anchor) * LINE_HEIGHT - viewport.clientHeight / 2);
  const top = stream.isFollowing ? bottom : Math.min(bottom, stream.isAnchored ? centered : viewport.scrollTop);
  const first = Math.max(0, Math.floor(top / LINE_HEIGHT) - OVERSCAN);
  const lines = stream.matches.slice(first, first + Math.ceil(viewport.clientHeight / LINE_HEIGHT) + 2 * OVERSCAN);
  spacer.style.height = `${height}px`;
  rows.style.top = `${first * LINE_HEIGHT}px`;
  render(rows, lines.map(row));
  if (stream.isFollowing) viewport.scrollTop = height;
  else if (stream.isAnchored) viewport.scrollTop = top;
  stream.scrollTop = viewport.scrollTop;
}

const severity = (text) => /\b(error|fatal|panic|critical|exception)\b/i.test(text) ? 'bad' : /\bwarn(ing)?\b/i.test(text) ? 'waiting' : '';
const selectLine = (selected) => update(stream, { selected, isFollowing: false, isAnchored: false });

function row(line) {
  const { at, task, isNote, text, isPartial } = line;
  const isToday = new Date(at).toDateString() === new Date(now()).toDateString();
  return h('li', { class: `${isNote ? 'waiting' : severity(text)} ${line === stream.selected ? 'selected' : ''}`, onclick: () => selectLine(line) },
    h('span', { class: 'muted' }, isToday ? formatTime(at) : formatDateTime(at), '  '),
    h('span', { class: `series-${stream.colors.get(task)}` }, task, '  '), highlight(text), isPartial && ' …');
}

function highlight(text) {
  const match = (stream.filter || stream.highlight)?.exec(text);
  return match?.[0] ? [text.slice(0, match.index), h('mark', {}, match[0]), text.slice(match.index + match[0].length)] : text;
}

function lineDetails({ at, task, taskId, text }) {
  // A search names a sidecar as in `web.1:proxy`.
  const container = task.match(/:.*/)?.[0] ?? '';
  const contextUrl = `#/logs/${taskId}${container}/${Math.floor(at - CONTEXT_MS)}/${Math.ceil(at + CONTEXT_MS)}?line=${lineKey({ at, text })}`;
  let formatted = text;
  try {
    // Parsing would round long numbers, such as IDs.
    if (!/\d{16}/.test(text)) formatted = JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    // Most lines are not JSON.
  }
  return [
    h('div', { class: 'card-header' },
      h('div', { class: 'row' }, h('span', {}, formatDateTime(at)), taskId && [
        link(objectUrl('task', taskId), task),
        !stream.anchorKey && link(contextUrl, 'Show context'),
      ]),
      iconButton('close', 'Close line', () => selectLine(null))),
    preformatted(formatted),
  ];
}

// Scrolling up pauses following until the user returns to the end.
function onScroll({ target }) {
  if (!stream || target.scrollTop === stream.scrollTop) return;
  update(stream, { isAnchored: false, isFollowing: target.scrollTop + target.clientHeight >= target.scrollHeight - LINE_HEIGHT });
}

function onKey(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (event.key === 'Escape') selectLine(null);
  if (!step || !stream.matches.length) return;
  event.preventDefault();
  const viewport = event.currentTarget;
  const next = stream.selected ? stream.matches.indexOf(stream.selected) + step : Math.ceil(viewport.scrollTop / LINE_HEIGHT);
  const index = Math.min(Math.max(next, 0), stream.matches.length - 1);
  selectLine(stream.matches[index]);
  const top = index * LINE_HEIGHT;
  viewport.scrollTop = Math.min(top, Math.max(viewport.scrollTop, top + LINE_HEIGHT - viewport.clientHeight));
}

function save() {
  const lines = stream.matches.map(({ at, task, text }) => `${new Date(at).toISOString()} ${task} ${text}\n`);
  const anchor = Object.assign(document.createElement('a'), { href: URL.createObjectURL(new Blob(lines)), download: 'logs.txt' });
  anchor.click();
  URL.revokeObjectURL(anchor.href);
}

// Browsers open only six connections per server, so a hidden page closes its own.
document.addEventListener('visibilitychange', () => {
  if (document.hidden && stream?.isLive) stream.connection.abort();
});
