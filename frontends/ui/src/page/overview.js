// The first screen: what is wrong, followed by the cluster's totals, usage, services, nodes and events.
import { session } from './api.js';
import { charts } from './chart.js';
import { cluster, isClusterStale, visibleServices } from './cluster.js';
import { STATUS_LABELS, badge, button, card, empty, link, linkButton, loading, message, meter, pageHeader, statusIcon } from './components.js';
import { h } from './dom.js';
import { eventTable, recentEvents } from './events.js';
import { capitalize, compareNames, formatBytes, formatDuration, formatNumber, now, plural } from './format.js';
import { icon } from './icons.js';
import { deployButton } from './list.js';
import { KINDS, listUrl, objectUrl, setParams } from './routes.js';

const ROWS_MAX = 6;
const STATUSES = Object.keys(STATUS_LABELS);

export function overviewScreen({ params }) {
  const { summary } = cluster;
  if (!summary) return { title: 'Overview', content: [pageHeader({ title: 'Overview' }), loading()] };
  const [services, nodes] = [visibleServices(), [...cluster.nodes.values()]];
  const isStale = isClusterStale();
  // Without a leader, the banner already reports the managers' problems.
  const problems = cluster.problems.filter(({ kind }) => !summary.leaderless_since_ms || kind !== 'membership');
  const health = summary.problems ? badge('bad', plural(summary.problems, 'problem')) : badge('good', 'No problems');
  return {
    title: summary.problems && !isStale ? `Overview (${plural(summary.problems, 'problem')})` : 'Overview',
    content: [
      pageHeader({ title: 'Overview', subtitle: isStale ? badge('waiting', 'Last known state') : health }, deployButton()),
      problems.length > 0 && problemCard(problems, params.problems === 'all'),
      h('div', { class: 'stats' }, stats(services, nodes)),
      h('div', { class: 'sections' },
        summaryCard('service', services, (service) => service.hostnames.replaceAll(',', ', ') || service.image,
          taskCounts),
        nodes.length > 0 && summaryCard('node', nodes,
          (node) => `${node.is_leader ? 'Leader' : capitalize(node.role)} · ${plural(node.nano_cpus / 1e9, 'CPU')} · ${formatBytes(node.memory_bytes)}`,
          (node) => node.availability === 'active' ? node.status : `${node.status}, ${node.availability}`)),
      !isStale && session.user.kinds.includes('node') && charts('cluster'),
      card({ title: 'Recent events', aside: link('#/events', 'View all') }, eventTable(recentEvents().slice(0, ROWS_MAX))),
    ],
  };
}

function problemCard(problems, isExpanded) {
  const { problems: total, cures: fixes, leaderless_since_ms } = cluster.summary;
  const aside = problems.length > ROWS_MAX
    && button(isExpanded ? 'Show fewer' : `Show ${problems.length - ROWS_MAX} more`, () => setParams({ problems: !isExpanded && 'all' }));
  return card({ title: 'Needs attention', aside },
    h('ul', { class: 'items problems' }, (isExpanded ? problems : problems.slice(0, ROWS_MAX)).map(problemItem)),
    total > cluster.problems.length && h('p', { class: 'card-footer muted' }, `Only the worst ${cluster.problems.length} of ${total} are listed.`),
    !leaderless_since_ms && fixes.length > 0 && h('div', { class: 'card-body' },
      h('div', {}, h('h3', {}, 'How to fix it'), h('ul', {}, fixes.map((fix) => h('li', {}, message(fix)))))));
}

const problemItem = ({ severity, of: kind, id, name, words, since_ms, command }) => h('li', {},
  badge(severity === 'outage' ? 'bad' : 'waiting', capitalize(severity)),
  h('div', {},
    h('p', {}, name && h('b', {}, name, kind === 'node' ? ' ' : ': '), message(words)),
    h('p', { class: 'muted small' }, since_ms > 0 && `For ${formatDuration(now() - since_ms)}`, since_ms > 0 && command && ' · ',
      command && h('span', { class: 'mono' }, command))),
  name && KINDS.has(kind) && linkButton(objectUrl(kind, id || name), ['Troubleshoot', h('span', { class: 'sr-only' }, ` ${name}`)]));

function stats(services, nodes) {
  const sum = (objects, name) => objects.reduce((total, object) => total + object[name], 0);
  const ready = nodes.filter(({ status }) => status === 'ready');
  const active = services.filter(({ mood }) => mood !== 'ended');
  const [reserved, capacity] = [sum(ready, 'reserved_memory_bytes'), sum(ready, 'memory_bytes')];
  const count = (kind, label, value, total) =>
    stat(kind, label, formatNumber(value), formatNumber(total), value / total, value < total ? 'waiting' : 'good');
  return [
    count('service', 'Services healthy', active.filter(({ mood }) => mood === 'good').length, active.length),
    count('task', 'Tasks running', sum(active, 'running'), sum(active, 'desired')),
    nodes.length > 0 && count('node', 'Nodes ready', ready.length, nodes.length),
    capacity > 0 && stat('node', 'Memory reserved', formatBytes(reserved), formatBytes(capacity), reserved / capacity),
  ];
}

const stat = (kind, label, value, total, ratio, status) => h('a', { class: 'card stat', href: listUrl(kind) },
  h('span', { class: 'row spread muted' }, label, icon(kind)),
  h('span', {}, h('b', {}, value), ' ', h('span', { class: 'muted nowrap' }, `of ${total}`)), meter(ratio, status));

// The first rows by status and name, without sorting thousands of objects.
function selectWorst(objects) {
  const compare = (a, b) => STATUSES.indexOf(a.mood) - STATUSES.indexOf(b.mood) || compareNames(a.name, b.name);
  return objects.reduce((worst, object) =>
    worst.length === ROWS_MAX && compare(object, worst.at(-1)) >= 0 ? worst : [...worst, object].sort(compare).slice(0, ROWS_MAX), []);
}

function summaryCard(kind, objects, describe, state) {
  const { title } = KINDS.get(kind);
  return card({ title, aside: link(listUrl(kind), objects.length > ROWS_MAX ? `View all ${formatNumber(objects.length)}` : 'View all') },
    objects.length ? h('ul', { class: 'items' }, selectWorst(objects).map((object) => h('li', { key: object.id },
      statusIcon(object.mood),
      h('div', { class: 'row' }, link(objectUrl(kind, object.id), object.name), h('span', { class: 'muted small' }, describe(object))),
      h('span', { class: 'muted nowrap' }, state(object)))))
      : empty(icon(kind), `No ${title.toLowerCase()} yet.`));
}

function taskCounts({ running, unready, desired, completed, total }) {
  if (total) return `${completed}/${total} completed`;
  return unready ? `${Math.max(0, running - unready)}/${desired} ready` : `${running}/${desired} running`;
}
