// The screen of any one object. A failure comes first, with its reason, last output and fix.
import { actionBar } from './action.js';
import { withQuery } from './api.js';
import { charts, useCharts } from './chart.js';
import { button, card, empty, link, linkButton, loading, message, pageHeader, preformatted, queryView, relativeTime, table } from './components.js';
import { h } from './dom.js';
import { capitalize } from './format.js';
import { icon } from './icons.js';
import { dataCell, sectionCard } from './list.js';
import { logPanel } from './logs.js';
import { useQuery } from './query.js';
import { KINDS, listUrl, objectUrl } from './routes.js';
import { openShell } from './terminal.js';

const TABS = [['', 'Overview'], ['config', 'Configuration'], ['history', 'History'], ['logs', 'Logs']];
// The kinds whose charts are requested along with the object.
const CHARTED_KINDS = ['stack', 'service', 'task', 'node'];
// The facts of `rswarm why` that no section shows.
const EXPLAINED_FACTS = ['Autoscaling', 'Load', 'Replaced'];

export function detailScreen({ name: kind, id, path, params }) {
  const query = useQuery(path, withQuery('/api/detail', { kind, id, brief: params.tab !== 'config' }));
  const { label, title: listTitle } = KINDS.get(kind);
  const parent = link(listUrl(kind), listTitle);
  const object = query.data;
  if (!object) {
    if (!query.error && !params.tab && CHARTED_KINDS.includes(kind)) useCharts(kind, id);
    const title = query.error?.status === 404 ? `${label} not found` : label;
    return { title, content: [pageHeader({ title, parent }), queryView(query)] };
  }
  const sections = object.sections || [];
  // A small object fits on one screen.
  const sectionsOf = (tab) => sections.filter((section) => ((object.charts || sections.length > 2) && section.tab || '') === tab);
  const tabs = TABS.filter(([tab]) => !tab || sectionsOf(tab).length || { history: object.why, logs: object.logs?.length }[tab]);
  const tab = tabs.some(([name]) => name === params.tab) ? params.tab : '';
  return {
    title: object.name,
    content: [
      pageHeader({ title: object.name, parent, status: object.status, subtitle: message(capitalize(object.summary || '')) },
        object.editable && linkButton(objectUrl('deploy', object.name), 'Edit and redeploy', 'primary'),
        object.shell?.length > 0 && button([icon('shell'), 'Shell'], () => openShell(object)),
        actionBar(object.actions)),
      tabs.length > 1 && h('nav', { class: 'tabs', 'aria-label': label },
        tabs.map(([name, text]) => h('a', { href: objectUrl(kind, id, { tab: name }), 'aria-current': name === tab && 'page' }, text))),
      queryView(query, () => h('div', { class: 'column', key: tab },
        tab === 'config' && !query.isCurrent ? loading() : tabContent(object, tab, sectionsOf(tab)))),
    ],
  };
}

function tabContent(object, tab, sections) {
  if (tab === 'logs') return logPanel(object.logs, { scope: object.kind === 'stack' ? { stack: object.name } : object.kind === 'service' && { of: object.name } });
  if (tab === 'config') return h('div', { class: 'sections' }, sections.map(sectionCard));
  const url = withQuery('/why', { type: object.kind, of: object.id });
  const why = object.why && useQuery(`${url} ${object.status}`, url, { isLive: false });
  if (tab === 'history') return [sections.map(sectionCard), why && card({ title: 'Activity' }, queryView(why, activityTable))];
  const longTable = sections.findIndex((section) => section.table?.rows?.length > 10);
  const split = longTable < 0 ? sections.length : longTable;
  return [
    object.failure ? failureCard(object.failure, why?.data) : why?.data && explanationCard(why.data),
    sections.slice(0, split).map(sectionCard),
    // A long table would push the charts off the screen.
    object.charts && charts(object.kind, object.id),
    sections.slice(split).map(sectionCard),
  ];
}

const failureCard = ({ reason, output = [], fixes = [] }, why) => card({ title: [icon('bad'), 'What is wrong'], style: 'failure bad' },
  h('div', { class: 'card-body' },
    h('p', { class: 'reason' }, message(reason)),
    why && bullets(obstacles(why).filter((text) => !reason.includes(text))),
    output.length > 0 && h('div', {}, h('h3', {}, 'Last output'), preformatted(h('span', {}, output.join('\n')), 'console tail')),
    fixes.length > 0 && h('div', {}, h('h3', {}, 'How to fix it'), bullets(fixes))));

const bullets = (lines) => lines.length > 0 && h('ul', {}, lines.map((line) => h('li', {}, message(line))));

const obstacles = ({ Waits, Refusals, Nearest }) => [
  ...Waits.map(({ Who, What }) => `${Who} is waiting for ${What}`),
  ...Refusals.map(({ Reason }) => Reason),
  ...Nearest ? [`Closest match: ${Nearest}`] : [],
];

function explanationCard(why) {
  const facts = EXPLAINED_FACTS.filter((name) => why.Facts[name]).map((name) => `${name}: ${why.Facts[name]}`);
  const list = bullets([...obstacles(why), ...facts]);
  return list && card({ title: 'Scheduling' }, h('div', { class: 'card-body' }, list));
}

function activityTable({ History }) {
  if (!History.length) return empty('No recent activity.');
  return table(['Object', 'Event', 'Reason', 'By', 'Time'], History.toReversed().map(({ At, Who, What, By, Why }) =>
    ({ cells: [...[Who, What, Why, By].map((text) => dataCell({ text: text || '' })), relativeTime(Date.parse(At))] })));
}
