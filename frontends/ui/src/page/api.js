// Requests to the server, and the browser's session.
import { update } from './dom.js';
import { setClock } from './format.js';

// How long to read a stream before yielding to the renderer.
const READ_MS = 15;

export const session = {
  user: { name: '', roles: [], namespaces: [], kinds: [] },
  // Whether the cluster serves the UI, in which case there is a login page.
  isHosted: false,
  isExpired: false,
  // The namespace that lists are limited to; empty for all.
  namespace: sessionStorage.getItem('namespace') || '',
};

// Redeems the URL's one-time token, if it has one, and checks the session.
export async function signIn() {
  const token = location.hash.match(/^#enter=(\w+)/)?.[1];
  if (token) {
    history.replaceState(null, '', '/');
    // If the token was already used, this browser may still have the cookie.
    await fetch('/enter', { method: 'POST', body: token });
  }
  const response = await request('/session');
  setClock(response.headers.get('date'));
  update(session, { isExpired: false });
}

// Builds a URL. Empty parameters are omitted, and arrays are repeated.
export function withQuery(path, params) {
  const pairs = Object.entries(params).flatMap(([name, values]) => [values].flat().filter(Boolean).map((value) => [name, value]));
  return pairs.length ? `${path}?${new URLSearchParams(pairs)}` : path;
}

// Sends a GET request, or a POST request if there is a body. Errors carry the server's message and `status`.
export async function request(url, { body, signal } = {}) {
  const post = body && { method: 'POST', body: JSON.stringify(body), headers: { 'content-type': 'application/json' } };
  const response = await fetch(url, { signal, ...post }).catch((error) => {
    throw new Error(error.name === 'TimeoutError' ? 'The server did not respond in time.' : 'Cannot reach the server.');
  });
  session.isHosted ||= response.headers.has('rswarm-login');
  if (response.ok) return response;
  const { status } = response;
  if (status === 401) update(session, { isExpired: true });
  throw Object.assign(new Error(await response.text() || `The server responded with status ${status}.`), { status });
}

export const requestJson = async (url, options) => (await request(url, options)).json();

// Yields the messages of an NDJSON response in batches.
export async function* requestStream(url, options) {
  const reader = (await request(url, options)).body.pipeThrough(new TextDecoderStream()).getReader();
  let startedAt = performance.now();
  for (let rest = '', chunk; !(chunk = await reader.read()).done;) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop();
    yield lines.filter(Boolean).map((line) => JSON.parse(line));
    if (performance.now() - startedAt < READ_MS) continue;
    await sleep(0);
    startedAt = performance.now();
  }
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
