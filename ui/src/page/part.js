// Paginates long lists, because browsers are slow to draw thousands of rows.
import { h } from './draw.js';

const PAGE_SIZE = 50;
const lists = new Map();

// The first `max` items in order. The rest are not sorted, because comparing thousands of names is slow.
export function first(all, max, order) {
  const found = [];
  for (const item of all) {
    if (found.length === max && order(item, found[max - 1]) >= 0) continue;
    let [low, high] = [0, found.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (order(item, found[middle]) < 0) high = middle;
      else low = middle + 1;
    }
    found.splice(low, 0, item);
    if (found.length > max) found.pop();
  }
  return found;
}

// The first items of a list such as `tasks`, sorted if `order` is given. If there are more, adds a button to show them,
// and a search field that matches against `text`.
export function part(noun, all, redraw, text, order) {
  if (all.length <= PAGE_SIZE) return { items: order ? all.toSorted(order) : all };
  const address = `${location.hash} ${noun}`;
  if (!lists.has(address)) lists.set(address, { max: PAGE_SIZE, query: '' });
  const list = lists.get(address);
  const set = (change) => {
    Object.assign(list, change);
    redraw();
  };
  const words = list.query.toLowerCase().split(/\s+/);
  const matches = (item) => {
    const itemText = text(item).toLowerCase();
    return words.every((word) => itemText.includes(word));
  };
  const found = text && list.query ? all.filter(matches) : all;
  const rest = found.length - list.max;
  return {
    items: order ? first(found, list.max, order) : found.slice(0, list.max),
    find: text && h('p', {}, h('label', {}, `Filter ${noun} `,
      h('input', { type: 'search', value: list.query, oninput: ({ target }) => set({ query: target.value }) }))),
    more: rest > 0 && h('p', {}, h('button', { type: 'button', onclick: () => set({ max: list.max + PAGE_SIZE }) },
      `Show ${Math.min(PAGE_SIZE, rest)} more of ${found.length.toLocaleString()} ${noun}`)),
  };
}
