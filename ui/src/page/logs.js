// Task logs, merged by time. Only visible lines are in the DOM, so any number of lines is fine.
import { board } from './board.js';
import { draw, h } from './draw.js';
import { part } from './part.js';
import { byName, clock, exact, link, mood, now } from './words.js';

const LINES_MAX = 50_000;
const LINE_HEIGHT = 18;
const RECONNECT_MS = 2000;
// How long to read lines before yielding to draw. They may arrive faster than they are read.
const READ_MS = 20;
const RANGES = { 'tail=1000': 'Last 1,000 lines', 'since=900000': 'Last 15 minutes', 'since=3600000': 'Last hour', 'tail=-1': 'Everything' };
// Escape sequences and control characters are stripped, including colors.
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|[\x00-\x08\x0b-\x1f\x7f]/g;

let run = null;
let filter = null;
let search = '';
let amount = localStorage.getItem('amount') in RANGES ? localStorage.getItem('amount') : 'tail=1000';

// Notes about missing output always match.
const matcher = (filter) => ([, name, , kind, text]) => kind === 'note' || filter.test(text) || filter.test(name);

// Merges lines by timestamp. Lines from different nodes arrive slightly out of order.
function merge(all, lines) {
  const first = lines.reduce((first, [at]) => Math.min(first, at), Infinity);
  let from = all.length;
  while (from && all[from - 1][0] > first) from -= 1;
  for (const line of all.splice(from).concat(lines).sort((a, b) => a[0] - b[0])) all.push(line);
}

// One log stream. A line is [ms, task, task ID, kind, text, whether it is partial].
class LogStream {
  lines = [];
  // The lines that match the filter, or all lines if there is no filter.
  shown = this.lines;
  filter = null;
  // The number of lines that were read.
  read = 0;
  dropped = 0;
  isFollowing = true;
  picked = null;
  colors = new Map();
  connection = new AbortController();
  isClosed = false;
  // The newest timestamp, and its value at the last reconnect. Lines up to then are duplicates.
  newest = 0;
  resumedAt = 0;

  // With `isSearch`, the whole log is read, and only matches are kept.
  constructor(address, redraw, isSearch = false) {
    const [of, from, until] = address.split('/');
    this.address = address;
    this.redraw = redraw;
    this.isSearch = isSearch;
    this.ids = of.split(',').map((id) => `of=${id}`).join('&');
    const [kind, value] = (isSearch ? 'tail=-1' : amount).split('=');
    const since = from || (kind === 'since' ? now() - value : 0);
    this.isFollowing = !until;
    this.isOpen = !until;
    this.find();
    this.receive(since ? `since=${since}` : `${kind}=${value}`, until ? `until=${until}` : 'follow=1');
  }

  // Applies the filter. Lines are rescanned only if it changed.
  find() {
    if (this.filter === filter) return;
    this.filter = filter;
    this.shown = filter ? this.lines.filter(matcher(filter)) : this.lines;
  }

  async receive(from, end) {
    while (!this.isClosed) {
      await visible();
      this.connection = new AbortController();
      try {
        await this.follow(`/logs?${this.ids}&${from}&${end}`);
      } catch (error) {
        if (!this.connection.signal.aborted) this.add([[0, '', '', 'note', error.message, false]]);
      }
      if (end !== 'follow=1') return;
      // The cluster ends the stream if a service is removed, or the daemon is restarted.
      if (!this.connection.signal.aborted) await new Promise((done) => setTimeout(done, RECONNECT_MS));
      this.resumedAt = this.newest;
      if (this.resumedAt) from = `since=${Math.floor(this.resumedAt)}`;
    }
  }

  end() {
    this.isClosed = true;
    this.connection.abort();
  }

  async follow(address) {
    const response = await fetch(address, { signal: this.connection.signal });
    if (!response.ok) throw new Error(await response.text());
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let startedAt = performance.now();
    for (let rest = '', part; !(part = await reader.read()).done;) {
      const lines = (rest + part.value).split('\n');
      rest = lines.pop();
      this.add(lines.map((line) => JSON.parse(line)));
      if (performance.now() - startedAt < READ_MS) continue;
      await new Promise((done) => setTimeout(done));
      startedAt = performance.now();
    }
  }

  add(lines) {
    let before = this.lines.at(-1)?.[0] || Date.now();
    let added = lines.filter(([at]) => !at || at > this.resumedAt);
    for (const line of added) {
      line[0] ||= before;
      before = line[0];
      if (line[1]) this.newest = Math.max(this.newest, before);
      // If a process redraws a line with carriage returns, keep the last version.
      line[4] = line[4].replace(/\r$/, '').replace(/^.*\r/s, '').replace(ESCAPES, '');
      if (!this.colors.has(line[1])) this.colors.set(line[1], this.colors.size % 10);
    }
    this.read += added.length;
    const found = this.filter ? added.filter(matcher(this.filter)) : added;
    if (this.isSearch) added = found;
    merge(this.lines, added);
    if (this.shown !== this.lines) merge(this.shown, found);
    const excess = this.lines.length - LINES_MAX;
    if (excess > 0) {
      const gone = new Set(this.lines.splice(0, excess));
      let first = 0;
      while (gone.has(this.shown[first])) first += 1;
      if (this.shown !== this.lines) this.shown.splice(0, first);
      this.dropped += excess;
    }
    this.redraw();
  }
}

// Resolves when the page can be seen.
const visible = () => new Promise((done) => {
  if (!document.hidden) return done();
  document.addEventListener('visibilitychange', () => done(), { once: true });
});

// Parses a search: literal text, or a regular expression between slashes.
function parseSearch(text) {
  const written = text.match(/^\/(.+)\/$/)?.[1] ?? text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');
  try {
    return text ? new RegExp(written, 'i') : null;
  } catch {
    return null;
  }
}

const level = (text) => /\b(error|fatal|panic|critical|exception)\b/i.test(text) ? 'error' : /\bwarn(ing)?\b/i.test(text) ? 'warning' : '';

function highlight(text) {
  const found = filter && text.match(filter);
  if (!found?.[0]) return text;
  const end = found.index + found[0].length;
  return [text.slice(0, found.index), h('mark', {}, found[0]), text.slice(end)];
}

function row(line) {
  const [at, name, , kind, text, isPartial] = line;
  const classes = [kind === 'note' ? 'note' : level(text), line === run.picked && 'picked'].filter(Boolean).join(' ');
  return h('li', { class: classes, onclick: () => pick(line) },
    h('span', { class: 'time' }, clock(at), ' '), h('span', { class: `t${run.colors.get(name)}` }, name, ' '), highlight(text), isPartial && ' …');
}

function pick(line) {
  run.picked = line;
  run.isFollowing = false;
  run.redraw();
}

// The same virtual node is reused, so redraws leave its contents alone.
const VIEW = h('div', { class: 'lines', tabindex: 0, role: 'region', 'aria-label': 'Logs', onscroll: onScroll, onkeydown: key });

function paint() {
  const view = document.querySelector('.lines');
  if (!view || !run) return;
  const height = run.shown.length * LINE_HEIGHT;
  if (!view.firstChild) view.append(document.createElement('ol'), document.createElement('p'));
  const [rows, space] = view.children;
  space.style.height = `${height}px`;
  if (run.isFollowing) view.scrollTop = height;
  const first = Math.max(0, Math.floor(view.scrollTop / LINE_HEIGHT) - 10);
  rows.style.top = `${first * LINE_HEIGHT}px`;
  draw(rows, run.shown.slice(first, first + Math.ceil(view.clientHeight / LINE_HEIGHT) + 20).map(row));
}

// Scrolling up pauses following until the user returns to the end.
function onScroll({ target }) {
  run.isFollowing = target.scrollTop + target.clientHeight >= target.scrollHeight - LINE_HEIGHT;
  paint();
}

function key(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (event.key === 'Escape') pick(null);
  if (!step || !run.shown.length) return;
  event.preventDefault();
  const { currentTarget: view } = event;
  const at = run.picked ? run.shown.indexOf(run.picked) + step : Math.floor(view.scrollTop / LINE_HEIGHT) + 1;
  const next = Math.min(Math.max(at, 0), run.shown.length - 1);
  pick(run.shown[next]);
  const top = next * LINE_HEIGHT;
  if (top < view.scrollTop) view.scrollTop = top;
  if (top + LINE_HEIGHT > view.scrollTop + view.clientHeight) view.scrollTop = top + LINE_HEIGHT - view.clientHeight;
}

// The full line, with JSON pretty-printed.
function formatFullLine([at, name, , , text]) {
  let shown = text;
  try {
    shown = JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    // Most lines are not JSON.
  }
  return `${exact(at)} ${name}\n${shown}`;
}

function save() {
  const lines = run.shown.map(([at, name, , , text]) => `${new Date(at).toISOString()} ${name} ${text}\n`);
  const file = document.createElement('a');
  file.href = URL.createObjectURL(new Blob(lines));
  file.download = 'output.txt';
  file.click();
  URL.revokeObjectURL(file.href);
}

function servicePicker(redraw) {
  const all = [...board.service].filter(([, one]) => !one.is_run).sort(([, a], [, b]) => byName(a.name, b.name));
  const { items, find, more } = part('services', all, redraw, ([, one]) => one.name);
  return {
    title: 'Logs',
    content: [
      h('h1', {}, 'Logs'),
      h('p', {}, all.length ? link(`logs/${all.slice(0, 64).map(([id]) => id).join(',')}`, 'All services') : 'There are no services yet.'),
      find, h('ul', {}, items.map(([id, one]) => h('li', {}, mood(one.mood, link(`logs/${id}`, one.name))))), more,
    ],
  };
}

export function logs(address, redraw) {
  if (!address) return servicePicker(redraw);
  if (run?.address !== address) {
    run?.end();
    run = new LogStream(address, redraw);
  }
  run.find();
  const names = address.split('/')[0].split(',').map((id) => (board.service.get(id) || board.task.get(id))?.name || id);
  const title = names.length > 3 ? `${names.length} services` : names.join(', ');
  const [found, all, dropped] = [run.shown.length, run.isSearch ? run.read : run.lines.length, run.dropped].map((number) => number.toLocaleString());
  const everything = (event) => {
    event.preventDefault();
    if (!filter) return;
    run.end();
    run = new LogStream(address, redraw, true);
    redraw();
  };
  return {
    title: `Logs of ${title}`,
    content: [
      h('h1', {}, `Logs of ${title}`),
      h('form', { onsubmit: everything },
        h('label', { for: 'search' }, 'Search'),
        h('input', { id: 'search', type: 'search', placeholder: 'text or /expression/', value: search, oninput: ({ target }) => {
          search = target.value;
          filter = parseSearch(search);
          // A search has discarded the other lines.
          if (run?.isSearch) logs.leave();
          redraw();
        } }),
        h('button', { disabled: !filter || run.isSearch }, 'Search all logs'),
        h('label', { for: 'amount' }, 'Range'),
        h('select', { id: 'amount', onchange: ({ target }) => {
          amount = target.value;
          localStorage.setItem('amount', amount);
          logs.leave();
          redraw();
        } }, Object.entries(RANGES).map(([value, words]) => h('option', { value, selected: value === amount }, words))),
        h('button', { type: 'button', 'aria-pressed': String(run.isFollowing), onclick: () => {
          run.isFollowing = !run.isFollowing;
          redraw();
        } }, 'Follow'),
        h('button', { type: 'button', onclick: save }, 'Save'),
        h('span', { class: 'soft' }, filter && `${found} of `, `${all} lines`, run.dropped > 0 && [`; ${dropped} earlier lines are not shown: `,
          h('a', { href: `/logs?${run.ids}&tail=-1&file=1`, download: 'output.txt' }, 'Download everything')])),
      VIEW,
      // Screen readers announce the line selected with the arrow keys.
      h('div', { class: 'whole', role: 'status' }, run.picked && formatFullLine(run.picked)),
    ],
    after: paint,
  };
}

logs.leave = () => {
  run?.end();
  run = null;
};

// Browsers open only six connections per server, so a hidden page closes its own.
document.addEventListener('visibilitychange', () => {
  if (document.hidden && run?.isOpen) run.connection.abort();
});

document.addEventListener('keydown', (event) => {
  const field = document.querySelector('main input[type=search]');
  if (event.key !== '/' || !field || /INPUT|SELECT|TEXTAREA/.test(event.target.tagName)) return;
  event.preventDefault();
  field.focus();
});
