// The objects of the cluster, as the server last sent them.

export const board = {
  cluster: null, problems: [], backups: [],
  node: new Map(), service: new Map(), task: new Map(), event: new Map(), job: new Map(),
  // The tasks of each node and each service.
  on: new Map(), of: new Map(),
  // Nodes whose tasks or properties have changed since they were drawn.
  touched: new Set(),
};

let source = null;
let seen = '';
// Received messages. Each is parsed in its own event loop task, to keep the page responsive.
const unread = [];

function clear() {
  for (const kind of ['node', 'service', 'task', 'event', 'job', 'on', 'of']) board[kind].clear();
  board.touched.clear();
}

// Moves a task from the set of one node or service to that of another.
function move(map, from, to, id) {
  if (from === to) return;
  map.get(from)?.delete(id);
  if (to === undefined) return;
  const all = map.get(to);
  if (all) all.add(id);
  else map.set(to, new Set([id]));
}

// A task's node, or '' if it is unassigned.
const nodeOf = (task) => task && (task.node || '');

function put(key, object) {
  const slash = key.indexOf('/');
  if (slash < 0) {
    board[key] = object;
    return;
  }
  const [kind, id] = [key.slice(0, slash), key.slice(slash + 1)];
  const before = board[kind].get(id);
  if (object) board[kind].set(id, object);
  else board[kind].delete(id);
  if (kind === 'node') board.touched.add(id);
  if (kind !== 'task') return;
  const [from, to] = [nodeOf(before), nodeOf(object)];
  move(board.on, from, to, id);
  move(board.of, before?.service, object?.service, id);
  board.touched.add(from).add(to);
}

export function applyDelta({ set, gone }) {
  for (const key of gone) put(key);
  for (const key in set) put(key, set[key]);
}

// Subscribes to the server. Calls `changed` after each message, and `onConnection` on connect or disconnect, with
// whether the browser has given up. Returns a function that reconnects.
//
// A hidden page disconnects, because browsers open only six connections per server. It catches up when shown again.
export function follow(changed, onConnection) {
  const read = () => {
    const { type, data, lastEventId } = unread.shift();
    if (unread.length) setTimeout(read);
    if (type === 'all') clear();
    const delta = JSON.parse(data);
    applyDelta(delta);
    // Only the last part of a long message has a version and triggers a redraw.
    if (delta.goes_on) return;
    seen = lastEventId;
    changed();
  };
  const open = () => {
    source = new EventSource(`/changes?after=${seen}`);
    for (const name of ['all', 'change']) source.addEventListener(name, (message) => {
      if (unread.push(message) === 1) setTimeout(read);
    });
    source.onopen = () => onConnection(true, false);
    source.onerror = ({ target }) => onConnection(false, target.readyState === EventSource.CLOSED);
  };
  const reconnect = () => {
    source?.close();
    source = null;
    if (!document.hidden) open();
  };
  document.addEventListener('visibilitychange', reconnect);
  reconnect();
  return reconnect;
}
