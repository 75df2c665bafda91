// Signs the browser in, follows the cluster, and draws the screen that the URL selects.
import { board, follow } from './board.js';
import { deploy } from './deploy.js';
import { draw, h } from './draw.js';
import { events } from './events.js';
import { logs } from './logs.js';
import { now } from './now.js';
import { node, service } from './object.js';
import { count, lasting, now as clock, setClock } from './words.js';

const SCREENS = { '': now, service, node, logs, events, deploy };
const [main, state, news] = ['main', 'state', 'news'].map((id) => document.getElementById(id));
let connected = false;
let last = {};
let due = false;
let announced = null;
// Which of the states in the head was shown last.
let shown = 'good';

// Each screen is a function of the rest of the address and of one that draws again. It returns its title, its content, and
// what is to be done after it is drawn. Its property `leave` is called when another address is shown.
function show() {
  due = false;
  const [name, ...rest] = location.hash.replace(/^#\/?/, '').split('/');
  const screen = SCREENS[name] || now;
  const address = location.hash;
  const isNew = address !== last.address;
  if (isNew) {
    last.screen?.leave?.();
    // What was typed into the fields of one object is not meant for the next.
    main.replaceChildren();
  }
  last = { address, screen };
  document.body.className = screen === logs && rest[0] ? 'log' : '';
  if (!board.cluster && screen !== logs) {
    draw(main, [h('p', {}, 'Loading…')]);
    return;
  }
  const { title, content, after } = screen(rest.join('/'), later);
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
  head();
}

// Draws soon, and once for many changes.
function later() {
  if (!due) requestAnimationFrame(show);
  due = true;
}

function head() {
  const { trouble, behind_s: behind, leader, leaderless_since_ms: since, node, version } = board.cluster || {};
  const [kind, words] = !connected ? ['lost', 'Lost connection to `rswarm ui`. Showing the last known state.']
    : trouble ? ['silent', `Cluster unavailable: ${trouble}.`]
      : since ? ['leaderless', `No leader for ${lasting(clock() - since)}: the cluster is read-only, and tasks keep running.`]
        : behind ? ['old', `Data is ${behind} s old.`]
          : ['good', `${node} · leader: ${leader || 'none'} · rswarm ${version}`];
  draw(state, [words]);
  // Another state and new problems are read out, but not those that were there when the page was opened.
  if (announced && kind !== shown) draw(news, [words]);
  shown = kind;
  const problems = new Set(board.problems.map((problem) => `${problem.of} ${problem.name}: ${problem.words}`));
  const added = [...problems].filter((problem) => announced && !announced.has(problem));
  if (added.length) draw(news, [`${count(added.length, 'new problem')}. ${added.slice(0, 3).join('. ')}`]);
  announced = problems;
}

async function enter() {
  const word = location.hash.match(/^#enter=(\w+)/)?.[1];
  if (word) {
    history.replaceState(null, '', '/');
    // If the token was already used, this browser may still have the cookie.
    await fetch('/enter', { method: 'POST', body: word });
  }
  const answer = await fetch('/session');
  setClock(answer.headers.get('date'));
  if (!answer.ok) throw new Error(await answer.text());
}

function refused(error) {
  draw(main, [h('h1', {}, 'Session unavailable'), h('p', {}, error.message)]);
}

try {
  await enter();
  window.addEventListener('hashchange', show);
  // Its address would be that of another screen.
  document.querySelector('.skip').onclick = (event) => {
    event.preventDefault();
    main.focus();
  };
  const again = follow(later, (isLinked, isRefused) => {
    connected = isLinked;
    later();
    // The browser tries again by itself, unless the server has refused.
    if (isRefused) enter().then(again, refused);
  });
  show();
  // Ages change even without updates from the server.
  setInterval(() => document.hidden || later(), 10_000);
} catch (error) {
  refused(error);
}
