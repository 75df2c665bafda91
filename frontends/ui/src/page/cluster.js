// The cluster's summary, problems, nodes, services and events, which the server pushes as they change.
import { session, signIn } from './api.js';
import { update } from './dom.js';

const RECONNECT_MS = 2000;

export const cluster = {
  summary: null, problems: [], nodes: new Map(), services: new Map(), events: new Map(), version: '', isConnected: true,
  // The server's explanation for a lost connection.
  outage: null,
};

const MAPS = { node: cluster.nodes, service: cluster.services, event: cluster.events };

let source = null;
let retryTimer = null;
let onReconnect = null;

// Subscribes to changes. A hidden page disconnects, because browsers open only six connections per server.
export function subscribe(reconnected) {
  onReconnect = reconnected;
  document.addEventListener('visibilitychange', connect);
  connect();
}

// Whether the page shows only the last known state.
export const isClusterStale = () => Boolean(!cluster.isConnected || cluster.summary?.trouble || cluster.summary?.leaderless_since_ms);

// Whether a qualified name is in the selected namespace.
export const isInNamespace = (name) => !session.namespace || session.namespace === (name.includes('/') ? name.split('/')[0] : 'default');

export const visibleServices = () => [...cluster.services.values()].filter((service) => !service.is_run && isInNamespace(service.name));

function connect() {
  clearTimeout(retryTimer);
  source?.close();
  if (document.hidden) return;
  source = new EventSource(`/changes?tasks=0&after=${cluster.version}`);
  const parts = [];
  const receive = ({ type, data, lastEventId }) => {
    parts.push({ type, ...JSON.parse(data) });
    // Only the last part of a long message has a version.
    if (parts.at(-1).goes_on) return;
    parts.splice(0).forEach(applyDelta);
    update(cluster, { version: lastEventId });
  };
  for (const type of ['all', 'change']) source.addEventListener(type, receive);
  source.onopen = () => {
    session.isExpired = false;
    if (cluster.version) onReconnect();
    update(cluster, { isConnected: true, outage: null });
  };
  source.onerror = () => {
    source.close();
    retryTimer = setTimeout(connect, RECONNECT_MS);
    update(cluster, { isConnected: false });
    // An event source does not reveal why it failed. This detects an expired session or a lost quorum.
    signIn().then(() => null, ({ status, message }) => status === 503 && !cluster.isConnected ? message : null)
      .then((outage) => update(cluster, { outage }));
  };
}

function applyDelta({ type, set, gone }) {
  if (type === 'all') Object.values(MAPS).forEach((map) => map.clear());
  cluster.summary = set.cluster || cluster.summary;
  cluster.problems = set.problems || cluster.problems;
  for (const key of [...gone, ...Object.keys(set)]) {
    const slash = key.indexOf('/');
    const map = slash > 0 && MAPS[key.slice(0, slash)];
    if (!map) continue;
    const id = key.slice(slash + 1);
    if (set[key]) map.set(id, Object.assign(set[key], { id: set[key].id ?? id }));
    else map.delete(id);
  }
}
