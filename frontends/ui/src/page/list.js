// The list of any kind of object. The server filters, sorts and paginates it.
import { actionBar, actionButton } from './action.js';
import { session, withQuery } from './api.js';
import {
  PAGE_SIZE, badge, card, command, empty, input, link, linkButton, message, meter, notice, pageHeader, pagination, parseOffset, preformatted,
  queryView, relativeTime, statusIcon, table,
} from './components.js';
import { h } from './dom.js';
import { formatNumber, plural } from './format.js';
import { icon } from './icons.js';
import { useQuery } from './query.js';
import { KINDS, listUrl, objectUrl, setParams } from './routes.js';

// Longer text wraps, and does not fit in a badge.
const SHORT_TEXT_MAX = 28;

export function listScreen({ name, params: { q = '', offset: offsetText } }) {
  const { kind, label, title, description, command: subcommand } = KINDS.get(name.slice(0, -1));
  // The list of alerts has their receivers, below the sections for what is firing and what is silenced.
  const item = kind === 'alert' ? 'receiver' : label.toLowerCase();
  const [offset, noun] = [parseOffset(offsetText), `${item}s`];
  const query = useQuery(name, withQuery('/api/list', { kind, namespace: session.namespace, q, offset, limit: PAGE_SIZE }));
  const placeholder = () => empty(icon(kind), h('h2', {}, q || offset ? `No matching ${noun}` : `No ${noun}`),
    session.namespace && h('p', {}, `Only the namespace ${session.namespace} is shown.`),
    !q && !offset && [h('p', {}, 'To get started, run:'), command(`rswarm ${subcommand} --help`)]);
  return {
    title,
    content: [
      pageHeader({ title, subtitle: description }, actionBar(query.data?.actions), ['stack', 'service'].includes(kind) && deployButton()),
      query.data?.note && notice('info', message(query.data.note)),
      query.data?.sections?.map(sectionCard),
      card({ title: kind === 'alert' && 'Receivers' },
        filterBar(noun, q, query.data && plural(query.data.total || 0, item)),
        queryView(query, (data) => [
          data.rows?.length ? dataTable(data) : placeholder(),
          pagination(offset, data.total || 0, goToOffset),
        ])),
    ],
  };
}

export function goToOffset(offset) {
  setParams({ offset });
  scrollTo(0, 0);
}

export const deployButton = () => session.user.can_deploy && linkButton('#/deploy', [icon('plus'), 'Deploy a stack'], 'primary');

export const filterBar = (noun, text, count) => h('div', { class: 'card-header' },
  input(text, (q) => setParams({ q, offset: 0 }), { type: 'search', placeholder: `Filter ${noun}…`, 'aria-label': `Filter ${noun}` }),
  h('span', { class: 'muted nowrap' }, count));

// Renders a table from the server, without its empty columns.
export function dataTable({ columns, rows }) {
  const hasActions = rows.some(({ actions }) => actions?.length);
  const isUsed = columns.map((_, index) => rows.some(({ cells: { [index]: cell } }) => cell?.text || cell?.at_ms || cell?.status));
  const hasUniqueLinks = new Set(rows.map(({ cells }) => cells[0].link?.id)).size === rows.length;
  const used = (items) => items.filter((_, index) => isUsed[index]);
  return table(used(columns).concat(hasActions ? '' : []), rows.map(({ cells, actions = [] }) => ({
    key: hasUniqueLinks ? cells[0].link?.id : undefined,
    cells: [...used(cells).map(dataCell), ...hasActions ? [actions.length > 0 && h('div', { class: 'row-actions' }, actions.map(actionButton))] : []],
  })));
}

export function dataCell({ text = '', status, link: target, at_ms, code, ratio }) {
  if (!text && !at_ms) return status && badge(status);
  const isShort = text.length <= SHORT_TEXT_MAX;
  const value = at_ms ? relativeTime(at_ms) : h('span', { class: `${code ? 'mono' : ''} ${isShort ? 'nowrap' : 'long'}` }, code || target ? text : message(text));
  if (status && !target && isShort) return badge(status, value);
  const content = target ? link(objectUrl(target.kind, target.id), value) : value;
  if (typeof ratio === 'number') return h('span', {}, content, meter(ratio));
  return status ? h('span', { class: 'with-icon' }, statusIcon(status), content) : content;
}

export function sectionCard({ title, facts, table: data, text, more }) {
  const rowCount = data?.rows?.length || 0;
  const aside = h('span', { class: 'row muted' }, data?.total > rowCount && `${rowCount} of ${formatNumber(data.total)}`,
    more && link(listUrl(more.kind, { q: more.q }), 'View all'));
  return card({ title: title !== 'Overview' && title, aside, style: data?.columns.length > 3 || text ? 'wide' : '' },
    facts?.length > 0 && h('dl', {}, facts.map(([label, cell]) => h('div', {}, h('dt', {}, label), h('dd', {}, dataCell(cell) || '–')))),
    rowCount > 0 && dataTable(data),
    text && preformatted(text),
    !facts?.length && !rowCount && !text && empty('None'));
}
