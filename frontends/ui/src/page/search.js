// Finds any object or list by name.
import { session, withQuery } from './api.js';
import { empty, input, message, notice, statusIcon } from './components.js';
import { closeDialog, dialogHeader, openDialog } from './dialog.js';
import { h, update } from './dom.js';
import { icon } from './icons.js';
import { useQuery } from './query.js';
import { KINDS, listUrl, objectUrl } from './routes.js';

export const openSearch = () => openDialog(new SearchDialog());

class SearchDialog {
  style = 'search';
  text = '';

  view() {
    const text = this.text.trim();
    const query = text ? useQuery('search', withQuery('/api/search', { q: text }), { isLive: false }) : { isCurrent: true };
    const lists = [...KINDS.values()].filter(({ kind, title }) => session.user.kinds.includes(kind) && title.toLowerCase().includes(text.toLowerCase()));
    const results = [
      ...(query.data || []).map(({ kind, id, name, status }) => ({ href: objectUrl(kind, id), kind, name, status, hint: KINDS.get(kind)?.label })),
      ...lists.map(({ kind, title }) => ({ href: listUrl(kind), kind, name: title })),
    ];
    this.isCurrent = query.isCurrent;
    return h('div', { onkeydown: (event) => this.onKey(event) },
      dialogHeader('Search'),
      input(this.text, (text) => update(this, { text, isSubmitted: false }), { autofocus: true, 'aria-label': 'Name', placeholder: 'A service, stack, node, volume…' }),
      query.error && notice('bad', message(query.error.message)),
      h('div', { class: 'results' }, results.map(({ href, kind, name, status, hint }) => h('a', { href, key: href, onclick: closeDialog },
        icon(kind), h('span', {}, name), status && statusIcon(status), h('span', { class: 'muted' }, hint)))),
      !results.length && query.isCurrent && !query.error && empty('Nothing has that name.'));
  }

  // Enter opens the first result, once the results match what was typed.
  afterRender() {
    if (this.isSubmitted && this.isCurrent) document.querySelector('.results a')?.click();
  }

  onKey(event) {
    if (event.key === 'Enter' && event.target.matches('input')) update(this, { isSubmitted: true });
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const controls = [...event.currentTarget.querySelectorAll('input, a')];
    controls[controls.indexOf(event.target) + step]?.focus();
  }
}

document.addEventListener('keydown', (event) => {
  if (document.querySelector('dialog[open]')) return;
  const isSlash = event.key === '/' && !event.target.matches('input, select, textarea');
  if (!isSlash && !(event.key === 'k' && (event.ctrlKey || event.metaKey))) return;
  event.preventDefault();
  const filter = isSlash && document.querySelector('main input[type=search]');
  if (filter) filter.focus();
  else openSearch();
});
