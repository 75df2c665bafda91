// Navigation, accessibility, lists and charts.
import assert from 'node:assert/strict';
import { PHONE, applyPlan, asAdmin, checkAccessibility, press, signInWithToken, visit, waitForText, withPage } from './browser.mjs';
import { createService } from './fixture.mjs';
import { inspect, rswarm, writeFile } from './lab.mjs';

const paths = (page, selector) => page.locator(selector).evaluateAll((links) => links.map(({ hash }) => hash.slice(2)));

// Calls `check` on each screen in the sidebar, and on each tab of the first object of each list.
export async function visitEveryScreen(page, check) {
  const show = async (path) => {
    await visit(page, path);
    await check(path);
  };
  for (const path of [...await paths(page, '#sidebar a'), 'deploy']) {
    await show(path);
    if (['', 'logs', 'events', 'audit', 'deploy'].includes(path)) continue;
    await show((await page.locator('td:first-child a').first().getAttribute('href')).slice(2));
    for (const tab of await paths(page, '.tabs a:not([aria-current])')) await show(tab);
  }
}

export default {
  'every screen loads, is accessible, and fits a phone': () => asAdmin(async (page) => {
    assert.equal(await page.locator('#sidebar a').count(), 21);
    await visitEveryScreen(page, async () => {
      assert.deepEqual(await page.locator('.notice.bad').allInnerTexts(), []);
      await checkAccessibility(page);
    });
  }),

  'a failing service shows its reason, output and fix first, and links to its tasks': () => asAdmin(async (page) => {
    await createService('crashing -d -e MODE=strict --limit-memory 48m --restart-delay 1s tools:1 sh -c', 'echo cannot open the database; exit 3');
    await waitForText(page, '.problems', 'crashing');
    await checkAccessibility(page);
    await page.getByRole('link', { name: 'Troubleshoot crashing' }).first().click();
    await waitForText(page, '.failure:first-child', /Last output.*cannot open the database.*How to fix it/s);
    await checkAccessibility(page);
    await page.locator('td a[href^="#/task/"]').first().click();
    await waitForText(page, 'h1', 'crashing.1');
    await visit(page, 'service/crashing?tab=config');
    for (const text of [/MODE.*strict/, /48 ?MiB/]) await waitForText(page, 'main', text);
    await rswarm('service rm crashing');
    await waitForText(page, 'h1', 'Service not found');
  }),

  'only admins have the audit log, which they can filter': () => asAdmin(async (page) => {
    await rswarm('network create audited');
    await visit(page, 'audit');
    await page.getByRole('searchbox', { name: 'Filter records' }).fill('audited allowed');
    await waitForText(page, 'main', /1 record.*network\.create/s);
    await rswarm('network rm audited');
    await withPage(async (other) => {
      await signInWithToken(other, 'editor');
      assert.equal(await other.locator('#sidebar a[href="#/audit"]').count(), 0);
    });
  }),

  'the page loads although one of its scripts has failed to': () => asAdmin(async (page) => {
    await page.route('**/chart.js', (route) => route.abort(), { times: 1 });
    await page.reload();
    await waitForText(page, 'main', 'did not load');
    await page.waitForSelector('#sidebar a[href="#/services"]');
  }),

  'a service with many tasks links to the list of exactly those': () => asAdmin(async (page) => {
    await createService('shop -d --replicas 21 --constraint node.labels.none==1 rswarm/demo');
    await visit(page, 'service/shop');
    await page.locator('.card-header', { hasText: '20 of 21' }).getByRole('link', { name: 'View all' }).click();
    await waitForText(page, '.card-header', '21 tasks');
    await rswarm('service rm shop');
  }),

  'the plan of a drain names the services that stop': () => asAdmin(async (page) => {
    await createService('pinned --constraint node.hostname==n3 rswarm/demo');
    await createService('agent --mode global rswarm/demo');
    await visit(page, 'node/n3');
    await page.click('[data-action="node.drain"]');
    await waitForText(page, 'dialog .notice', /pinned stops completely. It cannot move: .*hostname==n3/);
    await waitForText(page, 'dialog .notice', 'agent loses 1 of 3 tasks');
    await rswarm('service rm pinned agent');
  }),

  'the output of inspect is loaded only for its tab': () => asAdmin(async (page) => {
    const [response] = await Promise.all([page.waitForResponse(/api\/detail/), visit(page, 'node/n2')]);
    assert.doesNotMatch(await response.text(), /Hostname:/);
    await page.getByRole('link', { name: 'Configuration' }).click();
    await waitForText(page, 'pre', /Hostname:\s+n2/);
  }),

  'the Alerts screen shows what is firing and what is silenced': () => asAdmin(async (page) => {
    const silence = await rswarm('alert silence shop_db --comment', '<img src=x> planned');
    await createService('unplaced -d --constraint node.labels.none==1 rswarm/demo');
    await visit(page, 'alerts');
    await waitForText(page, '.card:has(h2:text-is("Firing alerts")) tr', /unplaced.*outage.*no-place.*ops/);
    await waitForText(page, '.card:has(h2:text-is("Silences")) tr', /shop_db.*<img src=x> planned/);
    await checkAccessibility(page);
    await visit(page, 'alert/ops');
    await waitForText(page, 'tr', 'unplaced');
    await rswarm('alert unsilence', silence);
    await rswarm('service rm unplaced');
  }),

  'a config with CRLF line endings is readable, and keeps them when it is edited': () => withPage(async (page) => {
    const file = writeFile('crlf', 'a = 1\r\nb = 2\r\n');
    for (const namespace of ['default', 'staging']) await rswarm(`--namespace ${namespace} config create windows`, file);
    await signInWithToken(page, 'viewer');
    await visit(page, 'config/windows');
    assert.equal(await page.locator('.card:has(h2:text-is("Data")) pre').textContent(), 'a = 1\nb = 2\n');
    await asAdmin(async (page) => {
      await visit(page, 'config/windows');
      await press(page, 'Edit');
      await page.fill('dialog textarea', 'a = 3\nb = 2\n');
      await press(page, 'Show plan');
      await applyPlan(page);
    });
    assert.equal(atob((await inspect('config', 'windows')).Spec.Data), 'a = 3\r\nb = 2\r\n');
  }),

  'browsers with the same roles stay up to date after the first has signed out': () => asAdmin(async (first) => {
    await asAdmin(async (second) => {
      await press(first, 'Sign out');
      await first.waitForSelector('#token');
      await createService('afterward -d --constraint node.labels.none==1 rswarm/demo');
      await waitForText(second, '.problems', 'afterward');
      await rswarm('service rm afterward');
    });
  }),

  'search and dialogs work by keyboard': () => asAdmin(async (page) => {
    await page.keyboard.press('Tab');
    await page.keyboard.press('Enter');
    await page.waitForSelector('main:focus');
    await page.keyboard.press('Control+k');
    await checkAccessibility(page);
    await page.keyboard.type('shop_api\n');
    await waitForText(page, 'h1', /^shop_api$/);
    await page.press('[data-action="service.scale"]', 'Enter');
    await page.waitForSelector('[name=replicas]:focus');
    await checkAccessibility(page);
    await page.keyboard.press('ArrowUp');
    await page.keyboard.press('Enter');
    await waitForText(page, '.command', 'rswarm service scale shop_api=3');
    await checkAccessibility(page);
    await page.keyboard.press('Escape');
    await page.waitForSelector('[data-action="service.scale"]:focus');
  }),

  'lists are paginated, filtered, and limited to the selected namespace': () => asAdmin(async (page) => {
    await createService('many -d --namespace staging --replicas 60 --constraint node.hostname==none rswarm/demo');
    await visit(page, 'tasks');
    await page.getByLabel('Namespace').selectOption('staging');
    await waitForText(page, '.card-footer', '1–50 of 60');
    await press(page, 'Next');
    await waitForText(page, 'td', 'many.60');
    assert.equal(await page.locator('tbody tr').count(), 10);
    await page.getByLabel('Filter tasks').pressSequentially('many.17', { delay: 30 });
    await waitForText(page, '.card-header', /^1 task$/);
    await page.reload();
    await waitForText(page, '.card-header', /^1 task$/);
    await rswarm('service rm staging/many');
  }),

  'the theme is remembered, and a phone has a menu': () => asAdmin(async (page) => {
    await press(page, 'Switch theme');
    await page.reload();
    assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), 'dark');
    await page.setViewportSize(PHONE);
    await press(page, 'Menu');
    await page.click('#sidebar a[href="#/nodes"]');
    await waitForText(page, 'h1', 'Nodes');
  }),

  'charts have a meaningful scale, gaps, a legend and deployments': () => asAdmin(async (page) => {
    const to_ms = Date.now();
    const series = (...values) => [{ name: 'Total', points: values.map((value, index) => [to_ms - (2 - index) * 10_000, value]) }];
    const charts = [
      { title: 'CPU', unit: 'cores', series: series(0.001, null, 0.002) },
      { title: 'Memory', unit: 'bytes', limit: 2 ** 32, series: series(1, 2, 2 ** 30) },
      { title: 'Errors', unit: '%', series: series(null, null, null) },
    ];
    await page.route('**/api/charts?*', (route) => route.fulfill({ json: { to_ms, charts, deployments: [{ at_ms: to_ms, label: 'Revision 2' }] } }));
    await visit(page, 'service/shop_web');
    assert.deepEqual(await page.locator('.y-axis :first-child').allInnerTexts(), ['0.1', '4 GiB', '4']);
    assert.equal(await page.locator('.chart:first-child .area').count(), 2);
    assert.equal(await page.locator('line.deployment').count(), 3);
    await waitForText(page, '.legend', /Total.*1 GiB.*Limit.*4 GiB.*Deployment/);
    await waitForText(page, 'figcaption', /Errors.*No data/);
  }),

  'a row that moves keeps the focus': () => asAdmin(async (page) => {
    assert.equal(await page.evaluate(async () => {
      const { h, render } = await import('/dom.js');
      const list = document.body.appendChild(document.createElement('ul'));
      const show = (...names) => render(list, names.map((name) => h('li', { key: name }, h('button', {}, name))));
      show('a', 'b', 'c');
      list.children[1].firstChild.focus();
      show('b', 'c', 'a');
      return `${list.textContent} ${document.activeElement.textContent}`;
    }), 'bca b');
  }),
};
