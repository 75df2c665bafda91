// `rswarm ui` on this machine and the hosted UI, while the cluster loses a node and then its quorum.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import { asAdmin, checkAccessibility, visit, waitForText, withPage } from './browser.mjs';
import { RSWARM, lab, rswarm, socket, until } from './lab.mjs';

export default {
  'a lost quorum is one banner with the fix, above the last known state': () => withPage(async (page) => {
    await rswarm('service create --name everywhere --mode global-job tools:1 echo needle');
    await rswarm('node promote n2 n3');
    await until(async () => (await rswarm('node ls')).match(/Leader|Reachable/g).length === 3);
    const server = spawn(RSWARM, ['ui', '--no-open', '--socket', socket], { stdio: ['ignore', 'pipe', 'ignore'] });
    try {
      const { value: url } = await createInterface(server.stdout)[Symbol.asyncIterator]().next();
      await page.goto(url);
      await lab('kill', 'n3');
      await waitForText(page, '.problems', 'n3');
      await asAdmin(async (hosted) => {
        await visit(hosted, 'logs?grep=needle&of=everywhere');
        await waitForText(hosted, '.count', '2 matching lines; the search is incomplete');
        await waitForText(hosted, '.log-lines', 'n3');
        await lab('kill', 'n2');
        await waitForText(hosted, '#banner', 'quorum');
        // This makes the page reconnect, as it does when its manager fails.
        await hosted.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
        await waitForText(hosted, '#banner', /No manager with a quorum.*rswarm status/);
        await hosted.reload();
        await waitForText(hosted, 'main', 'No manager with a quorum');
      });
      await waitForText(page, '#banner .bad', 'The cluster has no leader');
      await waitForText(page, '#banner', /rswarm /);
      assert.equal(await page.locator('.notice').count(), 1);
      assert.doesNotMatch(await page.innerText('#content'), /`/);
      assert.doesNotMatch(await page.innerText('main'), /no leader|keep running|No problems/);
      await checkAccessibility(page);
      await visit(page, 'services');
      await waitForText(page, 'td', 'shop_web');
    } finally {
      server.kill();
    }
    await waitForText(page, '#banner', 'Connection lost');
  }),
};
