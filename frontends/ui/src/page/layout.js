// What surrounds every screen: the header, the sidebar, and the banner for cluster-wide failures.
import { request, session } from './api.js';
import { cluster, isClusterStale } from './cluster.js';
import { button, iconButton, message, notice, select } from './components.js';
import { h, render, update } from './dom.js';
import { discardAllDrafts, hasDrafts } from './drafts.js';
import { capitalize, formatDuration, plural } from './format.js';
import { icon } from './icons.js';
import { KINDS, listUrl, setParams } from './routes.js';
import { openSearch } from './search.js';

const [header, sidebar, banner, announcement] = ['header', 'sidebar', 'banner', 'announcement'].map((id) => document.getElementById(id));
// The sidebar is a menu on narrow screens.
const menu = { isOpen: false };
let announcedProblems = null;

export function renderLayout(route) {
  render(header, headerView());
  render(sidebar, sidebarView(route));
  render(banner, bannerView());
  document.body.classList.toggle('menu-open', menu.isOpen);
  document.body.classList.toggle('stale', isClusterStale());
  announceNewProblems();
}

export const closeMenu = () => update(menu, { isOpen: false });

export const sessionNotice = () => notice('bad', h('b', {}, 'Your session has expired. '), session.isHosted
  ? [h('a', { href: '/login', target: '_blank' }, 'Sign in again in a new tab'), ', and then continue here. Your edits are kept.']
  : message('Run `rswarm ui` again and open the URL that it prints.'));

function headerView() {
  const options = [{ value: '', label: 'All namespaces' }, ...session.user.namespaces.map((value) => ({ value, label: value }))];
  return [
    iconButton('menu', 'Menu', () => update(menu, { isOpen: !menu.isOpen }), { id: 'menu', 'aria-expanded': String(menu.isOpen) }),
    h('a', { class: 'brand', href: '#/', 'aria-label': 'rswarm' }, icon('logo'), h('span', {}, 'rswarm')),
    button([icon('search'), h('span', {}, 'Search'), h('kbd', {}, 'Ctrl K')], openSearch, { id: 'search', title: 'Search' }),
    options.length > 2 && select(session.namespace, options, selectNamespace, { 'aria-label': 'Namespace' }),
    iconButton('theme', 'Switch theme', switchTheme),
    accountView(),
  ];
}

function accountView() {
  const { name, roles } = session.user;
  return h('div', { class: 'account' },
    name && h('span', { class: 'avatar', 'aria-hidden': 'true' }, icon('user')),
    h('div', { title: roles.join(', ') }, h('b', {}, name), h('span', { class: 'muted' }, roles.join(', '))),
    session.isHosted && button('Sign out', signOut));
}

function sidebarView({ name }) {
  const item = (href, symbol, label, isCurrent, count) => h('a', { href, onclick: closeMenu, 'aria-current': isCurrent && 'page' },
    icon(symbol), label, count > 0 && h('span', { class: 'badge bad', title: plural(count, 'problem') }, count));
  const kinds = [...KINDS.values()].filter(({ kind }) => session.user.kinds.includes(kind));
  const { summary } = cluster;
  return [
    item('#/', 'overview', 'Overview', !name, !summary?.leaderless_since_ms && summary?.problems),
    item('#/logs', 'logs', 'Logs', name === 'logs'),
    item('#/events', 'events', 'Events', name === 'events'),
    kinds.map(({ kind, title, group }, index) => [
      group !== kinds[index - 1]?.group && h('p', {}, group),
      item(listUrl(kind), kind, title, [kind, `${kind}s`].includes(name === 'deploy' ? 'stack' : name)),
    ]),
    session.user.can_audit && item('#/audit', 'audit', 'Audit log', name === 'audit'),
    summary?.version && h('p', { class: 'version' }, `rswarm ${summary.version}`, summary.node && ` on ${summary.node}`),
    accountView(),
  ];
}

function bannerView() {
  const { trouble: error, behind_s, leaderless_since_ms, cures: fixes } = cluster.summary || {};
  if (session.isExpired) return sessionNotice();
  if (session.user.name && !session.user.roles.length) {
    return notice('bad', h('b', {}, 'You have no role in this cluster. '), 'Ask an admin to grant you one.');
  }
  if (!cluster.isConnected) {
    if (cluster.outage) return notice('bad', h('b', {}, 'The cluster is unavailable. '), message(cluster.outage), ' You are seeing the last known state.');
    return notice('bad', h('b', {}, 'Connection lost. '), 'You are seeing the last known state. ',
      session.isHosted ? 'Reconnecting…' : message('Check that `rswarm ui` is still running.'));
  }
  if (leaderless_since_ms) {
    return notice('bad', h('b', {}, 'The cluster has no leader. '),
      'Containers keep running, but nothing can be changed or rescheduled until a majority of the managers is back. You are seeing the last known state.',
      fixes.length > 0 && h('ul', {}, fixes.map((fix) => h('li', {}, message(fix)))));
  }
  if (error) return notice('bad', h('b', {}, 'The cluster is unavailable. '), message(capitalize(error)));
  return behind_s > 0 && notice('waiting', `This data is ${formatDuration(behind_s * 1000)} old.`);
}

// Tells screen readers about problems that began after the page loaded.
function announceNewProblems() {
  if (!cluster.summary) return;
  const key = ({ kind, name }) => `${kind} ${name}`;
  const added = cluster.problems.filter((problem) => announcedProblems?.has(key(problem)) === false);
  if (added.length) render(announcement, `${plural(added.length, 'new problem')}: ${added[0].name} ${added[0].words}`);
  announcedProblems = new Set(cluster.problems.map(key));
}

function selectNamespace(namespace) {
  sessionStorage.setItem('namespace', namespace);
  session.namespace = namespace;
  setParams({ offset: 0 });
}

// Switching back to the system's theme follows the system again.
function switchTheme() {
  const { dataset } = document.documentElement;
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const next = (dataset.theme || system) === 'dark' ? 'light' : 'dark';
  dataset.theme = next === system ? '' : next;
  localStorage.setItem('theme', dataset.theme);
}

async function signOut() {
  if (hasDrafts() && !confirm('Sign out and discard your undeployed edits?')) return;
  try {
    await request('/logout', { body: {} });
  } catch (error) {
    if (error.status !== 401) return alert(`You are still signed in. ${error.message}`);
  }
  discardAllDrafts();
  location.assign('/login');
}
