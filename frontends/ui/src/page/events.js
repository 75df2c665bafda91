// The events of the cluster, newest first.
import { cluster, isInNamespace } from './cluster.js';
import { PAGE_SIZE, card, empty, link, pageHeader, pagination, parseOffset, relativeTime, table } from './components.js';
import { capitalize, plural } from './format.js';
import { dataCell, filterBar, goToOffset } from './list.js';

// How much of the logs to show before and after an event.
const LOG_MARGIN_MS = 30_000;
const PAST_TENSE = {
  assign: 'assigned', create: 'created', destroy: 'removed', die: 'exited', fail: 'failed', kill: 'signaled', remove: 'removed',
  start: 'started', stop: 'stopped', succeed: 'succeeded', update: 'updated',
};

export const recentEvents = () => [...cluster.events.values()].filter((event) => event.kind === 'node' || isInNamespace(event.name)).reverse();

export function eventsScreen({ params }) {
  const [filter, offset] = [params.q || '', parseOffset(params.offset)];
  const terms = filter.toLowerCase().split(/\s+/);
  const events = recentEvents().filter((event) => {
    const text = [describe(event), event.action, event.name, event.words, nodeName(event)].join(' ').toLowerCase();
    return terms.every((term) => text.includes(term));
  });
  return {
    title: 'Events',
    content: [
      pageHeader({ title: 'Events', subtitle: 'What happened recently, newest first.' }),
      card({}, filterBar('events', filter, plural(events.length, 'event')),
        eventTable(events.slice(offset, offset + PAGE_SIZE)), pagination(offset, events.length, goToOffset)),
    ],
  };
}

export function eventTable(events) {
  if (!events.length) return empty('No events.');
  return table(['Object', 'Event', 'Node', 'Details', 'Time', ''], events.map((event) => ({
    cells: [
      dataCell({ text: event.name || event.id, link: target(event) }),
      dataCell({ text: describe(event) }),
      dataCell({ text: nodeName(event) }),
      dataCell({ text: event.words }),
      relativeTime(event.at_ms),
      cluster.services.has(event.service) && link(`#/logs/${event.service}/${event.at_ms - LOG_MARGIN_MS}/${event.at_ms + LOG_MARGIN_MS}`, 'Logs'),
    ],
  })));
}

const describe = ({ kind, action }) => capitalize(`${kind} ${PAST_TENSE[action] || action.replaceAll('_', ' ')}`);
const nodeName = (event) => cluster.nodes.get(event.node)?.name;

function target({ kind, id, service }) {
  if (cluster.services.has(service)) return ['task', 'container'].includes(kind) ? { kind: 'task', id } : { kind: 'service', id: service };
  return (cluster.nodes.has(id) || cluster.services.has(id)) && { kind, id };
}
