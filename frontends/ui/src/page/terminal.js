// A shell in a task. The server emulates the terminal; this displays its screen and sends it keys.
import { request, requestStream } from './api.js';
import { form, input, message, notice, select } from './components.js';
import { dialogHeader, openDialog } from './dialog.js';
import { h, redraw, update } from './dom.js';

const LINE_HEIGHT = 18;
const INPUT_CHARS_MAX = 4096;
const CURSOR_KEYS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' };
const KEYS = {
  Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b', Insert: '\x1b[2~', Delete: '\x1b[3~', PageUp: '\x1b[5~', PageDown: '\x1b[6~',
  F1: '\x1bOP', F2: '\x1bOQ', F3: '\x1bOR', F4: '\x1bOS', F5: '\x1b[15~', F6: '\x1b[17~', F7: '\x1b[18~', F8: '\x1b[19~', F9: '\x1b[20~', F10: '\x1b[21~',
};
const ANSI_COLORS = [
  '#22252e', '#f47c7c', '#62d394', '#e8c468', '#7aa7ff', '#d597f5', '#5fd0dd', '#d5d8e0',
  '#8b91a1', '#ffa1a1', '#8fe9b6', '#f7dc94', '#a5c4ff', '#e6bbff', '#93e6ef', '#ffffff',
];

export const openShell = (object) => openDialog(new ShellDialog(object));

const keyboard = () => document.querySelector('.terminal textarea');

class ShellDialog {
  style = 'shell';
  command = '';
  observer = new ResizeObserver(() => this.shell?.send(measure()));

  constructor({ name, shell: tasks }) {
    Object.assign(this, { name, tasks, task: tasks[0].value });
  }

  afterRender() {
    if (this.shell) return;
    this.connect();
    this.observer.observe(document.querySelector('.terminal'));
  }

  connect() {
    this.shell?.connection.abort();
    update(this, { shell: new Shell(this.task, this.command) });
    keyboard().focus();
  }

  dispose() {
    this.observer.disconnect();
    this.shell.connection.abort();
  }

  view() {
    const { shell } = this;
    const cursor = shell?.isOpen && shell.screen.cursor;
    const sendText = ({ target, isComposing }) => {
      if (isComposing) return;
      this.shell.type(target.value);
      target.value = '';
    };
    return [
      dialogHeader(`Shell in ${this.tasks.find(({ value }) => value === shell?.task)?.label || this.name}`),
      form(() => this.connect(), { class: 'card-header toolbar' },
        select(this.task, this.tasks, (task) => update(this, { task }), { 'aria-label': 'Task' }),
        input(this.command, (command) => update(this, { command }), { 'aria-label': 'Command', placeholder: 'sh' }),
        h('button', {}, 'Connect'),
        h('span', { class: 'muted count', role: 'status' }, shell?.status)),
      h('div', { role: 'alert' }, shell?.error && notice('bad', message(shell.error))),
      h('div', { class: 'terminal console', onclick: () => getSelection().isCollapsed && keyboard().focus(), onwheel: (event) => this.shell.onWheel(event) },
        h('div', { class: 'screen' },
          h('div', { role: 'log', 'aria-label': 'Terminal output' }, shell?.rows),
          h('span', { class: cursor ? 'cursor' : 'cursor hidden', style: cursor && { top: `${cursor[0] * LINE_HEIGHT}px`, left: `${cursor[1]}ch` } })),
        h('textarea', {
          class: 'sr-only', 'aria-label': 'Terminal input', autocapitalize: 'off', autocomplete: 'off', spellcheck: 'false',
          onkeydown: (event) => this.shell.onKey(event), onpaste: (event) => this.shell.onPaste(event), oninput: sendText, onkeyup: sendText,
        })),
      h('div', { class: 'card-footer muted small' },
        h('span', { class: 'mono' }, `rswarm exec -it ${this.task} ${this.command || 'sh'}`), 'Shift+Tab leaves the terminal.'),
    ];
  }
}

class Shell {
  connection = new AbortController();
  status = 'Connecting…';
  isOpen = true;
  screen = {};
  rows = [];
  scroll = 0;
  // Input that has not been sent yet.
  characters = [];
  changes = null;

  constructor(task, command) {
    this.task = task;
    this.receive({ task, command, ...measure() });
  }

  async receive(body) {
    try {
      for await (const batch of requestStream('/api/shell', { body, signal: this.connection.signal })) batch.forEach((event) => this.handle(event));
    } catch (error) {
      this.error ||= error.message;
    }
    update(this, { isOpen: false, status: this.exit === undefined ? 'Disconnected' : `Exited with code ${this.exit}` });
  }

  handle(event) {
    if (event.session) {
      Object.assign(this, { session: event.session, status: 'Connected' });
      this.flush();
    } else if (event.rows) {
      Object.assign(this, { screen: event, scroll: event.scroll || 0 });
      this.rows = Array.from({ length: event.rows }, (_, row) =>
        event.lines?.[row] ? h('div', {}, event.lines[row].map(span)) : this.rows[row] || h('div', {}));
    } else {
      Object.assign(this, { exit: event.exit, error: event.error });
    }
    redraw();
  }

  type(text) {
    if (!text) return;
    this.characters = this.characters.concat([...text]);
    this.scroll = 0;
    this.send({ scroll: 0 });
  }

  send(changes) {
    this.changes = { ...this.changes, ...changes };
    this.flush();
  }

  // Sends one request at a time, which keeps the keys in order.
  async flush() {
    if (this.isSending || !this.session) return;
    this.isSending = true;
    try {
      while (this.isOpen && (this.changes || this.characters.length)) {
        const body = { session: this.session, ...this.changes, data: this.characters.splice(0, INPUT_CHARS_MAX).join('') };
        this.changes = null;
        await request('/api/shell/input', { body });
      }
    } catch (error) {
      // With keys missing, the rest could be a different command. If the shell is gone, its stream reports why.
      this.isOpen = false;
      if (error.status === 404) return;
      this.error ||= error.message;
      this.connection.abort();
    }
    this.isSending = false;
  }

  onKey(event) {
    const data = this.isOpen && encodeKey(event, this.screen.app_cursor);
    if (!data) return;
    event.preventDefault();
    this.type(data);
  }

  onPaste(event) {
    event.preventDefault();
    const text = event.clipboardData.getData('text').replace(/\r?\n/g, '\r').replaceAll('\x1b', '');
    this.type(this.screen.bracketed_paste ? `\x1b[200~${text}\x1b[201~` : text);
  }

  onWheel(event) {
    event.preventDefault();
    this.scroll = Math.max(0, this.scroll - Math.sign(event.deltaY) * 3);
    this.send({ scroll: this.scroll });
  }
}

// The size of the terminal in characters. The cursor is one character wide.
function measure() {
  const { clientWidth, clientHeight, lastChild: cursor } = document.querySelector('.terminal .screen');
  return { cols: Math.floor(clientWidth / cursor.getBoundingClientRect().width), rows: Math.max(2, Math.floor(clientHeight / LINE_HEIGHT)) };
}

// What xterm sends for a special key. Text, pasting and Shift+Tab are left to the browser.
function encodeKey({ key, ctrlKey, altKey, shiftKey, metaKey, isComposing }, isApplicationMode) {
  if (metaKey || isComposing || (shiftKey && ['Tab', 'Insert'].includes(key))) return null;
  if (CURSOR_KEYS[key]) return `\x1b${ctrlKey ? '[1;5' : isApplicationMode ? 'O' : '['}${CURSOR_KEYS[key]}`;
  if (ctrlKey && !altKey && !shiftKey && /^[a-uw-z[\\\] ]$/i.test(key)) return String.fromCharCode(key.charCodeAt(0) & 31);
  if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) return `\x1b${key}`;
  return KEYS[key];
}

function span({ text, fg, bg, bold, italic, underline, inverse }) {
  const colors = [cssColor(fg) || 'var(--text)', cssColor(bg) || 'var(--background)'];
  const [color, backgroundColor] = inverse ? colors.reverse() : colors;
  return h('span', { style: { color, backgroundColor, fontWeight: bold && 'bold', fontStyle: italic && 'italic', textDecoration: underline && 'underline' } }, text);
}

// Converts an index in xterm's 256-color palette. Other colors are already CSS.
function cssColor(color) {
  if (typeof color !== 'number') return color;
  if (color < 16) return ANSI_COLORS[color];
  const channel = (divisor) => color >= 232 ? 8 + (color - 232) * 10 : [0, 95, 135, 175, 215, 255][Math.floor((color - 16) / divisor) % 6];
  return `rgb(${[36, 6, 1].map(channel)})`;
}
