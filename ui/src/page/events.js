// The events of the cluster, newest first.
import { board } from './board.js';
import { h } from './draw.js';
import { part } from './part.js';
import { clock, exact, link, table } from './words.js';

let wanted = '';

function subject({ kind, id, name, service }) {
  if (service && board.service.has(service)) return link(`service/${service}`, name);
  if (board[kind]?.has?.(id) && kind !== 'event') return link(`${kind}/${id}`, name || id);
  return name || id;
}

// A link to the logs from 30 seconds before to 30 seconds after an event.
const logsLink = (event) => event.service && board.service.has(event.service)
  && link(`logs/${event.service}/${event.at_ms - 30_000}/${event.at_ms + 30_000}`, 'Logs at this time');

// Renders a table of events in the given order.
export function eventRows(events) {
  if (!events.length) return h('p', {}, 'No recent events.');
  return table(['Time', 'Event', 'Object', 'Node', 'Details', 'Logs'], events.map((event) => h('tr', {},
    h('td', {}, h('time', { title: exact(event.at_ms) }, clock(event.at_ms))),
    h('td', {}, `${event.kind} ${event.action}`),
    h('td', {}, subject(event)),
    h('td', {}, board.node.get(event.node)?.name),
    h('td', { class: 'wide' }, event.words),
    h('td', {}, logsLink(event)))));
}

export function events(_, redraw) {
  const words = wanted.toLowerCase().split(/\s+/);
  const matches = (event) => {
    const text = `${event.kind} ${event.action} ${event.name} ${event.words} ${board.node.get(event.node)?.name}`.toLowerCase();
    return words.every((word) => text.includes(word));
  };
  const { items, more } = part('events', [...board.event.values()].filter(matches).toReversed(), redraw);
  const oninput = ({ target }) => {
    wanted = target.value;
    redraw();
  };
  return {
    title: 'Events',
    content: [
      h('h1', {}, 'Events'),
      h('form', { onsubmit: (event) => event.preventDefault() },
        h('label', { for: 'wanted' }, 'Filter'), h('input', { id: 'wanted', type: 'search', value: wanted, oninput })),
      eventRows(items),
      more,
    ],
  };
}
