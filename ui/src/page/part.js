// Long lists. A browser takes long to draw thousands of rows, so a list begins with some of them.
import { h } from './draw.js';

const STEP = 50;
const lists = new Map();

// The first `most` items in order. The rest are not sorted, because comparing thousands of names is slow.
export function first(all, most, order) {
  const found = [];
  for (const item of all) {
    if (found.length === most && order(item, found[most - 1]) >= 0) continue;
    let [low, high] = [0, found.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (order(item, found[middle]) < 0) high = middle;
      else low = middle + 1;
    }
    found.splice(low, 0, item);
    if (found.length > most) found.pop();
  }
  return found;
}

// The first items of a list such as `tasks`, sorted if `order` is given. If there are more, adds a button to show them,
// and a search field that matches against `text`.
export function part(things, all, later, text, order) {
  if (all.length <= STEP) return { items: order ? all.toSorted(order) : all };
  const address = `${location.hash} ${things}`;
  if (!lists.has(address)) lists.set(address, { most: STEP, wanted: '' });
  const list = lists.get(address);
  const set = (change) => {
    Object.assign(list, change);
    later();
  };
  const words = list.wanted.toLowerCase().split(/\s+/);
  const matches = (item) => {
    const known = text(item).toLowerCase();
    return words.every((word) => known.includes(word));
  };
  const found = text && list.wanted ? all.filter(matches) : all;
  const rest = found.length - list.most;
  return {
    items: order ? first(found, list.most, order) : found.slice(0, list.most),
    find: text && h('p', {}, h('label', {}, `Filter ${things} `,
      h('input', { type: 'search', value: list.wanted, oninput: ({ target }) => set({ wanted: target.value }) }))),
    more: rest > 0 && h('p', {}, h('button', { type: 'button', onclick: () => set({ most: list.most + STEP }) },
      `Show ${Math.min(STEP, rest)} more of ${found.length.toLocaleString()} ${things}`)),
  };
}
