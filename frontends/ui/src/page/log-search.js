// Searches the logs on all nodes. The URL holds the search, so that it can be shared.
import { session, withQuery } from './api.js';
import { visibleServices } from './cluster.js';
import { button, card, checkbox, command, empty, field, form, input, link, linkButton, pageHeader, select, statusIcon } from './components.js';
import { h, update } from './dom.js';
import { compareNames, now, plural } from './format.js';
import { icon } from './icons.js';
import { LogStream } from './log-stream.js';
import { compilePattern, logView, saveButton, useLogStream } from './log-view.js';
import { objectUrl } from './routes.js';

const MATCHES_MAX = 5000;
const SERVICES_MAX = 64;
const HOUR_MS = 3_600_000;
const RANGES = [
  { value: '15m', label: 'Last 15 minutes', ms: HOUR_MS / 4 },
  { value: '1h', label: 'Last hour', ms: HOUR_MS },
  { value: '24h', label: 'Last 24 hours', ms: 24 * HOUR_MS },
  { value: '168h', label: 'Last 7 days', ms: 168 * HOUR_MS },
  { value: 'all', label: 'All time' },
  { value: 'custom', label: 'Custom' },
];
const DEFAULTS = { grep: '', of: '', stack: '', label: '', range: '1h', since: '', until: '', regex: '', case: '' };

// `values` is the form's content, which replaces the URL's search on submit.
const state = { url: null, values: null, submissions: 0 };

export function logSearchScreen({ params }) {
  const search = { ...DEFAULTS, ...params };
  if (state.url !== location.hash) Object.assign(state, { url: location.hash, values: { ...search } });
  const services = visibleServices().sort((a, b) => compareNames(a.name, b.name));
  return {
    title: 'Logs',
    content: [
      pageHeader({ title: 'Logs', subtitle: 'Search the output of all tasks on all nodes, including tasks that have exited.' }),
      card({}, searchForm(services)),
      search.grep ? results(search) : liveLogs(services),
    ],
  };
}

function searchForm(services) {
  const { values } = state;
  const setter = (name) => (value) => update(values, { [name]: value });
  const text = (label, name, props) => field(label, input(values[name], setter(name), props), `field-${name}`);
  const flag = (label, name) => checkbox(label, Boolean(values[name]), (isSet) => setter(name)(Number(isSet)));
  const suggestions = (id, names, typed) => h('datalist', { id },
    [...new Set(names)].filter((name) => name && name.includes(typed)).slice(0, SERVICES_MAX).map((value) => h('option', { value })));
  const submit = () => {
    location.hash = withQuery('#/logs', values);
    update(state, { submissions: state.submissions + 1 });
  };
  return form(submit, { class: 'card-body' },
    h('div', { class: 'fields' },
      text('Search for', 'grep', { type: 'search', required: true, placeholder: 'connection refused' }),
      text('Service', 'of', { list: 'services', placeholder: 'All' }),
      text('Stack', 'stack', { list: 'stacks', placeholder: 'All' }),
      text('Label', 'label', { placeholder: 'key=value' }),
      field('Time range', select(values.range, RANGES, setter('range'))),
      values.range === 'custom' && [text('From', 'since', { type: 'datetime-local' }), text('To', 'until', { type: 'datetime-local' })]),
    h('div', { class: 'row' }, h('button', { class: 'primary' }, icon('search'), 'Search logs'), flag('Regular expression', 'regex'), flag('Match case', 'case')),
    suggestions('services', services.map(({ name }) => name), values.of),
    suggestions('stacks', services.map(({ stack }) => stack), values.stack));
}

function results(search) {
  const ms = RANGES.find(({ value }) => value === search.range)?.ms;
  const [since, until] = search.range === 'custom' ? [search.since, search.until].map(Date.parse) : [ms && now() - ms];
  const params = {
    grep: search.grep, of: search.of.split(',').map((name) => name.trim()), stack: search.stack, label: search.label,
    namespace: !search.of && !search.stack && session.namespace,
    since, until, ignore_case: Number(!search.case), fixed: Number(!search.regex), limit: MATCHES_MAX,
  };
  const stream = useLogStream([state.url, state.submissions, session.namespace].join(), () => Object.assign(new LogStream('/api/logs/search', params),
    // The browser's regular expressions backtrack, so one from a shared URL could freeze the page.
    { highlight: search.regex && /[*+?{(]/.test(search.grep) ? null : compilePattern(search.grep, search.regex, search.case ? '' : 'i') }));
  const progress = !stream.isDone ? ' so far…' : stream.isClosed || stream.error ? '; the search is incomplete'
    : stream.received >= MATCHES_MAX && '; narrow the search to see the rest';
  return [
    card({ style: 'logs' },
      h('div', { class: 'card-header' },
        h('span', { class: 'count', role: 'status', 'aria-busy': String(!stream.isDone) }, plural(stream.received, 'matching line'), progress),
        stream.isDone ? saveButton() : button('Stop', () => stream.close())),
      logView()),
    command(equivalentCommand(params, ms && search.range)),
  ];
}

function equivalentCommand({ grep, of, stack, label, namespace, since, until, ignore_case, fixed }, duration) {
  const quote = (text) => /^[\w./:=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
  const timestamp = (ms) => ms && new Date(ms).toISOString();
  const options = Object.entries({ grep, stack, label, namespace, since: duration || timestamp(since), until: timestamp(until) });
  // The command takes at most one service or task.
  return of.map((name) => ['rswarm logs', ...options.map(([flag, value]) => value && `--${flag}=${quote(value)}`),
    ignore_case && '-i', fixed && '-F', name && quote(name)].filter(Boolean).join(' ')).join('; ');
}

function liveLogs(services) {
  const aside = services.length > SERVICES_MAX ? link('#/services', 'View all services')
    : services.length > 1 && link(`#/logs/${services.map(({ id }) => id)}`, 'Follow all');
  return card({ title: 'Live logs', aside }, services.length
    ? h('div', { class: 'card-body' }, h('div', { class: 'row' }, services.slice(0, SERVICES_MAX).map(({ id, name, mood }) =>
      linkButton(objectUrl('service', id, { tab: 'logs' }), [statusIcon(mood), name]))))
    : empty('No services yet.'));
}
