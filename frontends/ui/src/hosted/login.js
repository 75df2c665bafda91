// Exchanges a link, an OIDC code or a token for the session cookie, and returns to the screen that the user wanted.
const [error, link, oidc, form, token] = ['error', 'link', 'oidc', 'form', 'token'].map((id) => document.getElementById(id));
const RETURN_KEY = 'rswarm-return';

async function request(path, options) {
  const response = await fetch(path, options);
  if (!response.ok) throw new Error(await response.text());
  return response;
}

async function signIn(credential) {
  await request('/login', { method: 'POST', body: JSON.stringify(credential) });
  const screen = sessionStorage.getItem(RETURN_KEY) || '';
  sessionStorage.removeItem(RETURN_KEY);
  location.replace(`/${screen}`);
}

// Commands in a message are between backticks.
function showError(message) {
  const code = (textContent) => Object.assign(document.createElement('code'), { textContent });
  error.replaceChildren(...message.split('`').map((part, index) => index % 2 ? code(part) : part));
}

async function attempt(action) {
  const disable = (disabled) => document.querySelectorAll('button').forEach((button) => { button.disabled = disabled; });
  error.textContent = '';
  disable(true);
  try {
    await action();
  } catch (failure) {
    showError(failure.message);
    showMethods();
  }
  disable(false);
}

async function showMethods() {
  link.hidden = true;
  form.hidden = false;
  token.focus();
  try {
    const { issuer } = await (await request('/login/oidc')).json();
    oidc.textContent = issuer && `Continue with ${new URL(issuer).hostname}`;
    oidc.hidden = !issuer || form.hidden;
  } catch (failure) {
    if (!error.textContent) showError(failure.message);
  }
}

// A link needs a click, so that a preview does not use it up, and no site signs a visitor in unnoticed.
function offerLink(secret, kind, name) {
  error.textContent = '';
  link.textContent = `Continue as ${kind} ${name}`;
  link.onclick = () => attempt(() => signIn({ token: secret }));
  link.hidden = false;
  form.hidden = true;
  oidc.hidden = true;
  link.focus();
}

function start() {
  const { hash, search } = location;
  const query = new URLSearchParams(search);
  const linked = hash.match(/^#link=(RSWWEB-1-\w+-(user|token):(\S+))$/);
  // Secrets must not stay in the address bar.
  history.replaceState(null, '', '/login');
  if (hash.startsWith('#/')) sessionStorage.setItem(RETURN_KEY, hash);
  if (linked) return offerLink(...linked.slice(1));
  if (query.has('code')) return attempt(() => signIn({ code: query.get('code'), state: query.get('state') || '' }));
  if (hash.startsWith('#link=')) error.textContent = 'This link is incomplete.';
  // Anyone can write this URL, so only an error code is shown.
  if (query.has('error')) error.textContent = `The identity provider rejected the sign-in (${query.get('error').match(/^\w{0,40}/)}).`;
  return showMethods();
}

form.onsubmit = (event) => {
  event.preventDefault();
  attempt(() => signIn({ token: token.value }));
};
oidc.onclick = () => attempt(async () => location.assign((await (await request('/login/oidc', { method: 'POST' })).json()).url));
window.addEventListener('hashchange', start);
start();
