// The building blocks that all screens share.
import { h, update } from './dom.js';
import { formatDateTime, formatNumber, formatRelative } from './format.js';
import { icon } from './icons.js';

export const PAGE_SIZE = 50;
// Display statuses, worst first.
export const STATUS_LABELS = { bad: 'Failing', waiting: 'Waiting', busy: 'In progress', good: 'Healthy', ended: 'Inactive' };

const clipboard = { text: null };

export const link = (href, ...children) => h('a', { href }, children);
export const linkButton = (href, label, style = '') => h('a', { href, class: `button ${style}` }, label);
export const button = (label, onclick, props) => h('button', { type: 'button', onclick, ...props }, label);
export const iconButton = (name, label, onclick, props) => button(icon(name), onclick, { class: 'ghost', 'aria-label': label, title: label, ...props });
export const badge = (status, text = STATUS_LABELS[status]) => h('span', { class: `badge ${status}` }, icon(status), text);
export const statusIcon = (status) => h('span', { class: `status ${status}`, role: 'img', 'aria-label': STATUS_LABELS[status] }, icon(status));
export const relativeTime = (ms) => h('time', { title: formatDateTime(ms) }, formatRelative(ms));
export const empty = (...children) => h('div', { class: 'empty' }, children);
export const loading = () => h('div', { class: 'empty', 'aria-busy': 'true' }, 'Loading…');
export const preformatted = (text, style) => h('pre', { class: style, tabindex: 0 }, text);
export const notice = (status, ...children) => h('div', { class: `notice ${status}` }, icon(status), h('div', {}, children));
export const field = (label, control, style = '') => h('label', { class: `field ${style}` }, h('span', {}, label), control);

// Renders the `quoted` parts of a message as code.
export const message = (text) => text.split(/`([^`]+)`/).map((part, index) => index % 2 ? h('code', {}, part) : part);

export const input = (value, onChange, props, tag = 'input') =>
  h(tag, { value, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', oninput: ({ target }) => onChange(target.value), ...props });

export const select = (value, options, onChange, props) => h('select', { value, oninput: ({ target }) => onChange(target.value), ...props },
  options.map((option) => h('option', { value: option.value }, option.label)));

export const checkbox = (label, checked, onChange) =>
  h('label', { class: 'checkbox' }, h('input', { type: 'checkbox', checked, onchange: ({ target }) => onChange(target.checked) }), label);

export function form(onSubmit, props, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    onSubmit();
  };
  return h('form', { onsubmit, ...props }, children);
}

export const pageHeader = ({ title, parent, status, subtitle }, ...actions) => h('div', { class: 'page-header' },
  h('div', {},
    parent && h('p', { class: 'breadcrumb' }, parent),
    h('div', { class: 'row' }, h('h1', {}, title), status && badge(status)),
    subtitle && h('p', { class: 'muted' }, subtitle)),
  h('div', { class: 'row' }, actions));

export const card = ({ title, aside, style = '' }, ...children) => h('section', { class: `card ${style}` },
  title && h('div', { class: 'card-header' }, h('h2', {}, title), aside), children);

export const meter = (ratio, status = ratio > 0.9 ? 'waiting' : 'busy') => h('span', { class: `meter ${status}` },
  h('span', { style: { width: `${Math.min(1, ratio || 0) * 100}%` } }));

// A command with a button that copies it.
export function command(text) {
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    update(clipboard, { text });
    setTimeout(() => update(clipboard, { text: null }), 2000);
  };
  return h('div', { class: 'command' }, h('code', {}, text),
    clipboard.text === text ? iconButton('good', 'Copied', copy) : iconButton('copy', 'Copy command', copy));
}

// A table of `{ key, cells }`. On a phone, each row becomes a list of labeled values.
export const table = (columns, rows) => h('div', { class: 'table', tabindex: 0 }, h('table', {},
  h('thead', {}, h('tr', {}, columns.map((column) => h('th', { scope: 'col' }, column || h('span', { class: 'sr-only' }, 'Actions'))))),
  h('tbody', {}, rows.map(({ key, cells }) => h('tr', { key }, cells.map((cell, index) => h('td', { 'data-label': columns[index] }, cell)))))));

export const parseOffset = (text) => Math.max(0, Number.parseInt(text, 10) || 0);

export const pagination = (offset, total, onChange) => (total > PAGE_SIZE || offset > 0) && h('div', { class: 'card-footer' },
  h('span', { class: 'muted' }, `${formatNumber(Math.min(total, offset + 1))}–${formatNumber(Math.min(total, offset + PAGE_SIZE))} of ${formatNumber(total)}`),
  button('Previous', () => onChange(Math.max(0, offset - PAGE_SIZE)), { disabled: offset === 0 }),
  button('Next', () => onChange(offset + PAGE_SIZE), { disabled: offset + PAGE_SIZE >= total }));

// Renders a query's data. Data that could not be refreshed is marked as such.
export const queryView = ({ data, error }, view) => [
  error && notice(data ? 'waiting' : 'bad', data && 'This may be out of date. ', message(error.message)),
  data ? view(data) : !error && loading(),
];
