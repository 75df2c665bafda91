// Server data that is kept fresh for as long as the page renders it.
import { requestJson, session } from './api.js';
import { cluster } from './cluster.js';
import { redraw } from './dom.js';

const REFRESH_MIN_MS = 2000;
const TIMEOUT_MS = 30_000;
const queries = new Map();

// Returns `{ data, error, isCurrent }`. When the URL of a key changes, the old data stays until the new data arrives.
// A live query is also refreshed when the cluster changes.
export function useQuery(key, url, { intervalMs = 10_000, isLive = true } = {}) {
  if (!queries.has(key)) queries.set(key, { intervalMs, isLive });
  const query = queries.get(key);
  query.isUsed = true;
  if (query.url !== url) load(Object.assign(query, { url, isCurrent: false }));
  return query;
}

// Drops the queries that the last render did not use.
export function dropUnusedQueries() {
  for (const [key, query] of queries) {
    if (!query.isUsed) {
      query.pending?.abort();
      queries.delete(key);
    }
    query.isUsed = false;
  }
}

export const refreshQueries = () => queries.forEach(load);

async function load(query) {
  query.pending?.abort();
  const pending = new AbortController();
  Object.assign(query, { pending, version: cluster.version });
  const signal = AbortSignal.any([pending.signal, AbortSignal.timeout(TIMEOUT_MS)]);
  const result = await requestJson(query.url, { signal }).then(
    (data) => ({ data, error: null }),
    (error) => ({ error, data: query.isCurrent && ![403, 404].includes(error.status) ? query.data : null }));
  if (pending.signal.aborted) return;
  Object.assign(query, result, { pending: null, isCurrent: true, loadedAt: performance.now() });
  redraw();
}

setInterval(() => {
  if (document.hidden || session.isExpired) return;
  for (const query of queries.values()) {
    const isOutdated = (query.isLive || query.error) && query.version !== cluster.version;
    if (!query.pending && performance.now() - query.loadedAt >= (isOutdated ? REFRESH_MIN_MS : query.intervalMs)) load(query);
  }
}, 500);
