// Signs the browser in, follows the cluster, and draws the screen that the URL selects.
import { board, follow } from './board.js';
import { deploy } from './deploy.js';
import { draw, h } from './draw.js';
import { events } from './events.js';
import { logs } from './logs.js';
import { now } from './now.js';
import { node, service } from './object.js';
import { count, formatDuration, now as clock, setClock } from './words.js';

const SCREENS = { '': now, service, node, logs, events, deploy };
const [main, state, news] = ['main', 'state', 'news'].map((id) => document.getElementById(id));
let connected = false;
let last = {};
let isRedrawPending = false;
let announced = null;
// The status that the header last showed.
let shown = 'good';

// A screen takes the rest of the URL and a redraw callback, and returns its title, content and post-render hook. Its
// `leave` property is called on navigation.
function show() {
  isRedrawPending = false;
  const [name, ...rest] = location.hash.replace(/^#\/?/, '').split('/');
  const screen = SCREENS[name] || now;
  const address = location.hash;
  const isNew = address !== last.address;
  if (isNew) {
    last.screen?.leave?.();
    // Form input must not carry over to the next object.
    main.replaceChildren();
  }
  last = { address, screen };
  document.body.className = screen === logs && rest[0] ? 'log' : '';
  if (!board.cluster && screen !== logs) {
    draw(main, [h('p', {}, 'Loading…')]);
    return;
  }
  const { title, content, after } = screen(rest.join('/'), redraw);
  document.title = `${title} · rswarm`;
  draw(main, h('main', {}, content).children);
  after?.();
  for (const link of document.querySelectorAll('nav a')) {
    const is = link.hash.replace(/^#\/?/, '') === name;
    if (is) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  if (isNew && announced !== null) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  drawHeader();
}

// Schedules one redraw for many changes.
function redraw() {
  if (!isRedrawPending) requestAnimationFrame(show);
  isRedrawPending = true;
}

function drawHeader() {
  const { trouble, behind_s: behind, leader, leaderless_since_ms: since, node, version } = board.cluster || {};
  const [kind, words] = !connected ? ['lost', 'Lost connection to `rswarm ui`. Showing the last known state.']
    : trouble ? ['silent', `Cluster unavailable: ${trouble}.`]
      : since ? ['leaderless', `No leader for ${formatDuration(clock() - since)}: the cluster is read-only, and tasks keep running.`]
        : behind ? ['old', `Data is ${behind} s old.`]
          : ['good', `${node} · leader: ${leader || 'none'} · rswarm ${version}`];
  draw(state, [words]);
  // Announce status changes and new problems to screen readers, except on page load.
  if (announced && kind !== shown) draw(news, [words]);
  shown = kind;
  const problems = new Set(board.problems.map((problem) => `${problem.of} ${problem.name}: ${problem.words}`));
  const added = [...problems].filter((problem) => announced && !announced.has(problem));
  if (added.length) draw(news, [`${count(added.length, 'new problem')}. ${added.slice(0, 3).join('. ')}`]);
  announced = problems;
}

async function signIn() {
  const token = location.hash.match(/^#enter=(\w+)/)?.[1];
  if (token) {
    history.replaceState(null, '', '/');
    // If the token was already used, this browser may still have the cookie.
    await fetch('/enter', { method: 'POST', body: token });
  }
  const response = await fetch('/session');
  setClock(response.headers.get('date'));
  if (!response.ok) throw new Error(await response.text());
}

function showSessionError(error) {
  draw(main, [h('h1', {}, 'Session unavailable'), h('p', {}, error.message)]);
}

try {
  await signIn();
  window.addEventListener('hashchange', show);
  // Following the link would navigate to another screen.
  document.querySelector('.skip').onclick = (event) => {
    event.preventDefault();
    main.focus();
  };
  const reconnect = follow(redraw, (isConnected, isRejected) => {
    connected = isConnected;
    redraw();
    // The browser reconnects automatically unless the server rejected it.
    if (isRejected) signIn().then(reconnect, showSessionError);
  });
  show();
  // Ages change even without updates from the server.
  setInterval(() => document.hidden || redraw(), 10_000);
} catch (error) {
  showSessionError(error);
}
