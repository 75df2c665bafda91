// The live logs of services or tasks.
import { withQuery } from './api.js';
import { cluster } from './cluster.js';
import { button, card, form, input, link, pageHeader, select } from './components.js';
import { h, update } from './dom.js';
import { formatDateTime, formatNumber, now, plural } from './format.js';
import { LogStream } from './log-stream.js';
import { compilePattern, logView, saveButton, useLogStream } from './log-view.js';

const RANGES = [
  { value: 'tail', label: 'Last 1,000 per task', tail: 1000 },
  { value: '15m', label: 'Last 15 minutes', ms: 900_000 },
  { value: '1h', label: 'Last hour', ms: 3_600_000 },
  { value: 'all', label: 'Everything', tail: -1 },
];

const state = { range: 'tail', target: null, text: '' };

// The screen at `#/logs/ID,ID` or `#/logs/ID,ID/SINCE/UNTIL?line=KEY`.
export function logsScreen({ id, params: { line } }) {
  const [, list, since, until] = id.match(/^(.*?)(?:\/(\d+)\/(\d+))?$/s);
  const ids = list.split(',');
  const title = `Logs of ${ids.length > 3 ? plural(ids.length, 'service') : ids.map((id) => cluster.services.get(id)?.name || id).join(', ')}`;
  const subtitle = until && `${formatDateTime(+since)} to ${formatDateTime(+until)}`;
  return { title, content: [pageHeader({ title, subtitle, parent: link('#/logs', 'Logs') }), logPanel(ids, { since, until, line })] };
}

// `scope` selects the same logs on the search screen.
export function logPanel(ids, { since, until, line, scope }) {
  if (state.target !== location.hash) Object.assign(state, { target: location.hash, text: '' });
  const stream = useLogStream([ids.toSorted(), since, until, line, state.range].join(), () => {
    const { tail, ms } = RANGES.find(({ value }) => value === state.range);
    return new LogStream('/logs', until ? { of: ids, since, until } : { of: ids, tail, since: ms && now() - ms, follow: 1 }, line);
  });
  const filter = compilePattern(...parseFilter());
  if (String(filter) !== String(stream.filter)) stream.setFilter(filter);
  const searchAll = () => {
    const [grep, isRegex] = parseFilter();
    location.hash = withQuery('#/logs', { grep, regex: Number(isRegex), range: 'all', ...scope || { of: ids.join() } });
  };
  return card({ style: 'logs' },
    form(searchAll, { class: 'card-header toolbar' },
      input(state.text, (text) => update(state, { text }), { type: 'search', 'aria-label': 'Filter lines', placeholder: 'Filter by text or /regex/' }),
      h('button', {}, 'Search all logs'),
      h('span', { class: 'muted count' }, filter && `${formatNumber(stream.matches.length)} of `, plural(stream.lines.length, 'line'),
        state.text && !filter && '; the regular expression is invalid',
        stream.dropped > 0 && [`; ${formatNumber(stream.dropped)} more not shown. `,
          h('a', { href: withQuery('/logs', { of: ids, tail: -1, file: 1 }), download: 'logs.txt' }, 'Download everything')]),
      !until && select(state.range, RANGES, (range) => update(state, { range }), { 'aria-label': 'Range' }),
      !until && button('Follow', () => update(stream, { isFollowing: !stream.isFollowing }), { 'aria-pressed': String(stream.isFollowing) }),
      saveButton()),
    logView());
}

// Returns the filter's pattern, and whether it is a regular expression.
function parseFilter() {
  const regex = state.text.match(/^\/(.+)\/$/)?.[1];
  return [regex ?? state.text, Boolean(regex)];
}
