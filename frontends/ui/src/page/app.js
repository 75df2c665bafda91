// Signs the browser in, follows the cluster, and renders the screen that the URL selects.
import { session, signIn } from './api.js';
import { auditScreen } from './audit.js';
import { subscribe } from './cluster.js';
import { link, message, notice, pageHeader } from './components.js';
import { detailScreen } from './detail.js';
import { dialogHasEdits, renderDialog } from './dialog.js';
import { redraw, render, setRenderer } from './dom.js';
import { hasDrafts } from './drafts.js';
import { editorScreen } from './editor.js';
import { eventsScreen } from './events.js';
import { closeMenu, renderLayout } from './layout.js';
import { listScreen } from './list.js';
import { logSearchScreen } from './log-search.js';
import { renderLogLines } from './log-view.js';
import { logsScreen } from './logs.js';
import { overviewScreen } from './overview.js';
import { dropUnusedQueries, refreshQueries, useQuery } from './query.js';
import { KINDS, currentRoute } from './routes.js';

// A screen takes the route and returns its title and content.
const SCREENS = new Map([
  ['', overviewScreen],
  ['events', eventsScreen],
  ['audit', auditScreen],
  ['deploy', editorScreen],
  ['logs', (route) => route.id ? logsScreen(route) : logSearchScreen(route)],
  ...[...KINDS.keys()].flatMap((kind) => [[kind, detailScreen], [`${kind}s`, listScreen]]),
]);

const main = document.getElementById('main');
let renderedPath = null;

const notFoundScreen = () => ({ title: 'Page not found', content: pageHeader({ title: 'Page not found', parent: link('#/', 'Overview') }) });
const hasEdits = () => hasDrafts() || dialogHasEdits();

function renderPage() {
  if (session.isExpired && session.isHosted && !hasEdits()) return goToLogin();
  loadUser();
  const route = currentRoute();
  if (renderedPath !== null && route.path !== renderedPath) {
    main.replaceChildren();
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  renderedPath = route.path;
  renderLayout(route);
  const { title, content } = (SCREENS.get(route.name) || notFoundScreen)(route);
  document.title = `${title} · rswarm`;
  render(main, content);
  renderLogLines();
  renderDialog();
  dropUnusedQueries();
}

function loadUser() {
  const { data } = useQuery('user', '/api/me', { intervalMs: 30_000, isLive: false });
  if (!data) return;
  session.user = { roles: [], namespaces: [], kinds: [], ...data };
  const { namespaces, namespace } = session.user;
  // `rswarm --namespace NAME ui` makes the initial selection.
  session.namespace = sessionStorage.getItem('namespace') ?? namespace;
  if (namespaces.length < 2 || !namespaces.includes(session.namespace)) session.namespace = '';
}

function goToLogin() {
  setRenderer(() => {});
  location.replace(`/login${location.hash}`);
}

// Following the link would navigate to another screen.
document.querySelector('.skip').onclick = (event) => {
  event.preventDefault();
  main.focus();
};

addEventListener('hashchange', () => {
  // Opening a new one-time URL in this tab changes only the fragment.
  if (location.hash.startsWith('#enter=')) location.reload();
  closeMenu();
});

async function start() {
  try {
    await signIn();
  } catch (error) {
    if (session.isExpired && session.isHosted) return goToLogin();
    // A session cannot be checked during an election.
    if (!session.isExpired) setTimeout(start, 2000);
    return render(main, pageHeader({ title: 'Session unavailable' }), notice('bad', message(error.message)));
  }
  addEventListener('beforeunload', (event) => {
    if (hasEdits()) event.preventDefault();
  });
  setRenderer(renderPage);
  // Describing a screen starts its queries, which then need not wait for the next frame.
  addEventListener('hashchange', () => {
    const route = currentRoute();
    if ([listScreen, detailScreen].includes(SCREENS.get(route.name))) SCREENS.get(route.name)(route);
  });
  // The server ends the subscription when the user's roles change, which affects the header and every button.
  subscribe(refreshQueries);
  redraw();
  // Ages change even without updates from the server.
  setInterval(redraw, 10_000);
}

start();
