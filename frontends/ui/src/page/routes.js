// The kinds of objects, and the URLs of screens.
import { withQuery } from './api.js';
import { redraw } from './dom.js';

// Each kind has a list at `#/KINDs`, and its objects are at `#/KIND/ID`.
export const KINDS = new Map([
  ['stack', 'Stack', 'Workloads', 'Applications that are deployed as a whole, with their releases.', 'stack deploy'],
  ['service', 'Service', 'Workloads', 'Replicated containers, with failing services first.', 'service create'],
  ['task', 'Task', 'Workloads', 'The containers that run your services.', 'service create'],
  ['cron', 'Cron job', 'Workloads', 'Jobs that run on a schedule.', 'cron create'],
  ['sync', 'Git sync', 'Workloads', 'Stacks that follow a git repository.', 'sync'],
  ['build', 'Build', 'Workloads', 'What image builds can reuse.', 'build'],
  ['route', 'Route', 'Networking', 'Hostnames that the gateway forwards to services.', 'http'],
  ['certificate', 'Certificate', 'Networking', 'TLS certificates and their renewal.', 'http'],
  ['network', 'Network', 'Networking', 'Encrypted overlay networks between services.', 'network create'],
  ['volume', 'Volume', 'Data', 'Persistent data and the nodes that hold it.', 'volume create'],
  ['backup', 'Backup', 'Data', 'Scheduled backups of volumes and of the cluster.', 'backup'],
  ['secret', 'Secret', 'Data', 'Passwords and keys. Their values are never shown.', 'secret create'],
  ['config', 'Config', 'Data', 'Configuration files that services mount.', 'config create'],
  ['node', 'Node', 'Cluster', 'The machines of the cluster.', 'join'],
  ['namespace', 'Namespace', 'Cluster', 'Separate names, permissions and quotas for teams.', 'namespace create'],
  ['user', 'User', 'Cluster', 'Who has access, and with which roles.', 'user'],
  ['alert', 'Alert', 'Cluster', 'What is firing or silenced, and the webhooks that are notified.', 'alert add'],
].map(([kind, label, group, description, command]) => [kind, { kind, label, title: `${label}s`, group, description, command }]));

export const objectUrl = (kind, id, params = {}) => withQuery(`#/${kind}/${encodeURIComponent(id)}`, params);
export const listUrl = (kind, params = {}) => withQuery(`#/${kind}s`, params);

// Parses `#/NAME/ID?PARAMS`.
export function currentRoute() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split(/\?(.*)/);
  const [name, id = ''] = path.split(/\/(.*)/);
  return { path, name, id: decode(id), params: Object.fromEntries(new URLSearchParams(query)) };
}

// Changes parameters of the current URL without adding to the browser's history.
export function setParams(changes) {
  const { path, params } = currentRoute();
  history.replaceState(null, '', withQuery(`#/${path}`, { ...params, ...changes }));
  redraw();
}

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
