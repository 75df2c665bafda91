// Runs in the page during the tour, and records the durations of slow frames.
window.slow = [];
window.watcher = new PerformanceObserver((list) => slow.push(...list.getEntries()));
watcher.observe({ type: 'long-animation-frame', buffered: true });

// Simulated nodes have no logs or usage history, so those responses are generated here.
const realFetch = window.fetch;
window.fetch = async (url, options) => {
  if (url.startsWith('/api/charts')) return generateCharts();
  return url.startsWith('/logs') ? generateLogs() : realFetch(url, options);
};

function generateCharts() {
  const to_ms = Date.now();
  const points = Array.from({ length: 360 }, (_, index) => [to_ms - (360 - index) * 10_000, 2 + Math.sin(index / 10)]);
  return Response.json({ to_ms, charts: Array(5).fill({ title: 'CPU', unit: 'cores', series: [{ name: 'Total', points }] }) });
}

// 200,000 lines, chunked as by the server.
function generateLogs() {
  let written = 0;
  const line = () => `${JSON.stringify([Date.now(), 'web.1', 'id', 'out', `request ${written += 1} took 12 ms`, false])}\n`;
  const pull = async (output) => {
    await new Promise((resolve) => setTimeout(resolve));
    if (written < 200_000) output.enqueue(new TextEncoder().encode(Array.from({ length: 500 }, line).join('')));
  };
  return new Response(new ReadableStream({ pull }));
}

// The screens that grow with the number of nodes and tasks.
window.listScreens = () => {
  const [service, node] = ['service', 'node'].map((kind) => [...document.querySelectorAll(`main a[href^='#/${kind}/']`)].at(-1).hash);
  const lists = ['services', 'tasks', 'nodes', 'stacks', 'logs', 'events', 'deploy', ''].map((name) => `#/${name}`);
  return [service, node, service.replace('service', 'logs'), ...lists];
};

// Navigates, and returns the milliseconds until the screen shows its data.
window.openScreen = async (hash) => {
  const startedAt = performance.now();
  location.hash = hash;
  await new Promise((resolve) => addEventListener('hashchange', resolve, { once: true }));
  do await new Promise(requestAnimationFrame); while (document.querySelector('main [aria-busy=true]'));
  const error = document.querySelector('main .notice.bad');
  if (error) throw new Error(error.textContent);
  return performance.now() - startedAt;
};

window.filterLogs = () => {
  const field = document.querySelector('main input[type=search]');
  field.value = '/request .*7 took/';
  field.dispatchEvent(new Event('input'));
};
