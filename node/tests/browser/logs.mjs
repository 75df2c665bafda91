// Live logs and log search.
import assert from 'node:assert/strict';
import { asAdmin, checkAccessibility, press, visit, waitForText } from './browser.mjs';
import { RSWARM, rswarm, run, socket } from './lab.mjs';

export default {
  'a search finds the output of exited tasks on all nodes, as its command does': () => asAdmin(async (page) => {
    await rswarm('service create --name once --mode global-job tools:1 sh -c', 'echo before; echo "Needle (1)"');
    await visit(page, 'logs');
    await page.getByLabel('Search for').fill('needle (');
    await press(page, 'Search logs');
    await waitForText(page, '.count', /^3 matching lines$/);
    await checkAccessibility(page);
    const command = (await page.innerText('.command code')).replace('rswarm', '"$0" --socket "$1"');
    assert.equal((await run('sh', ['-c', command, RSWARM, socket])).split('\n').length, 3);

    await page.locator('.log-lines mark').first().click();
    await page.getByRole('link', { name: 'Show context' }).click();
    await waitForText(page, '.log-lines', 'before');
    await page.goBack();
    await page.getByLabel('Match case').check();
    await press(page, 'Search logs');
    await waitForText(page, '.count', /^0 matching lines$/);
    await page.getByLabel('Regular expression').check();
    await press(page, 'Search logs');
    await page.waitForSelector('.logs .notice.bad');
    await rswarm('service rm once');
  }),

  'the context of a match shows it, however many lines surround it': () => asAdmin(async (page) => {
    await rswarm('service create --name busy --mode replicated-job tools:1 sh -c', 'seq 60000');
    await visit(page, 'logs?of=busy&regex=1&grep=^500$');
    await page.click('.log-lines mark');
    await page.getByRole('link', { name: 'Show context' }).click();
    await waitForText(page, '.count', '25,500 lines');
    await waitForText(page, '.log-lines .selected', / 500$/);
    const [line, view] = await Promise.all(['.log-lines .selected', '.log-lines'].map((it) => page.locator(it).boundingBox()));
    assert.ok(line.y > view.y && line.y + line.height < view.y + view.height);
    await rswarm('service rm busy');
  }),

  'the context of a match in a sidecar is the log of that sidecar': () => asAdmin(async (page) => {
    await page.route('**/api/logs/search?*', (route) => route.fulfill({ body: '[90000,"web.1:proxy","id","out","needle",false]\n' }));
    await visit(page, 'logs?grep=needle');
    await page.click('.log-lines mark');
    await Promise.all([page.waitForRequest(/of=id%3Aproxy/), page.getByRole('link', { name: 'Show context' }).click()]);
  }),

  'live logs follow new output, and their filter continues as a search': () => asAdmin(async (page) => {
    await visit(page, 'service/shop_api?tab=logs');
    const last = await page.innerText('.log-lines li:last-child');
    await page.locator('.log-lines li:last-child', { hasNotText: last }).waitFor();
    await page.getByLabel('Filter lines').fill('/\\d/');
    await press(page, 'Search all logs');
    await waitForText(page, '.count', /^[1-9].* matching line/);
    assert.equal(await page.inputValue('.field-of input'), 'shop_api');
  }),

  'a long log is bounded in memory and in the DOM': () => asAdmin(async (page) => {
    const body = Array.from({ length: 60_000 }, (_, index) => `[${index + 1},"web.1","id","out","line ${index}",false]\n`).join('');
    await page.route('**/logs?*', (route) => route.fulfill({ body }));
    await visit(page, 'logs/web/1/60000');
    await waitForText(page, '.count', '50,000 lines; 10,000 more not shown');
    assert.ok(await page.locator('.log-lines li').count() < 100);
    await page.getByLabel('Filter lines').fill('line 12345');
    await waitForText(page, '.log-lines', 'line 12345');
  }),
};
