// The stack editor, and that edits are never dropped silently.
import assert from 'node:assert/strict';
import { applyPlan, asAdmin, checkAccessibility, press, visit, waitForText } from './browser.mjs';
import { deployShop } from './fixture.mjs';
import { inspect, rswarm, until, writeFile } from './lab.mjs';

const FILE = 'services:\n  app:\n    image: rswarm/demo\n    environment: {PASSWORD: "${PASSWORD:?choose one}"}\n    deploy: {replicas: 1}\n';

export default {
  'a stack is deployed from a file with variables, and redeployed with the stored values': () => asAdmin(async (page) => {
    page.on('dialog', (dialog) => dialog.accept());
    await visit(page, 'deploy');
    await page.fill('[name=name]', 'staging/blog');
    await page.setInputFiles('[type=file]', writeFile('blog.yaml', FILE));
    await until(async () => await page.inputValue('#compose') === FILE);
    await press(page, 'Show plan');
    await page.getByLabel('Value of PASSWORD').fill('hunter2');
    await checkAccessibility(page);
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify([sessionStorage, localStorage])), /hunter2/);

    await page.reload();
    assert.equal(await page.inputValue('#compose'), FILE);
    await page.fill('.variable input:invalid', 'hunter2');
    await press(page, 'Show plan');
    await applyPlan(page);

    await page.getByRole('link', { name: 'Edit and redeploy' }).click();
    assert.equal(await page.inputValue('#compose'), FILE);
    assert.equal(await page.getByLabel('Value of PASSWORD').inputValue(), '');
    await page.fill('#compose', FILE.replace('replicas: 1', 'replicas: many'));
    await press(page, 'Show plan');
    await waitForText(page, '.notice.bad', /Line 5|:5/);
    await page.fill('#compose', FILE.replace('replicas: 1', 'replicas: 2'));
    await press(page, 'Show plan');
    await applyPlan(page);
    const { Mode, TaskTemplate } = (await inspect('service', 'staging/blog_app')).Spec;
    assert.deepEqual([Mode.Replicated.Replicas, TaskTemplate.ContainerSpec.Env], [2, ['PASSWORD=hunter2']]);
    await rswarm('stack rm staging/blog');
  }),

  'the variable of a secret has a required field from the start': () => asAdmin(async (page) => {
    const file = writeFile('vault.yaml', 'services:\n  app: {image: rswarm/demo, secrets: [key]}\nsecrets:\n  key: {environment: KEY}\n');
    await rswarm('--namespace staging stack deploy --detach=false vault -c', file, '--env-file', writeFile('vault.env', 'KEY=first'));
    await visit(page, 'deploy/staging/vault');
    await page.fill('[aria-label="Value of KEY"]:invalid', 'second');
    await press(page, 'Show plan');
    await waitForText(page, '.diff', 'vault_key');
    await rswarm('stack rm staging/vault');
  }),

  'a pasted value keeps its line breaks': () => asAdmin(async (page) => {
    await visit(page, 'deploy');
    await page.fill('[name=name]', 'staging/keys');
    await page.fill('#compose', FILE);
    await press(page, 'Show plan');
    await page.getByLabel('Value of PASSWORD').evaluate((field) => {
      const clipboardData = new DataTransfer();
      clipboardData.setData('text', 'one\ntwo\n');
      field.dispatchEvent(new ClipboardEvent('paste', { clipboardData, bubbles: true, cancelable: true }));
    });
    await page.locator('.variable input[type=password][readonly]').waitFor();
    await press(page, 'Show plan');
    await applyPlan(page);
    assert.deepEqual((await inspect('service', 'staging/keys_app')).Spec.TaskTemplate.ContainerSpec.Env, ['PASSWORD=one\ntwo\n']);
    await rswarm('stack rm staging/keys');
  }),

  'edits survive navigation and a concurrent deployment, which they do not overwrite unasked': () => asAdmin(async (page) => {
    await visit(page, 'deploy/shop');
    const edited = (await page.inputValue('#compose')).replace('replicas: 2', 'replicas: 1');
    await page.fill('#compose', edited);
    await visit(page, 'nodes');
    await deployShop(Date.now());
    await visit(page, 'deploy/shop');
    await press(page, 'Show plan');
    await page.waitForSelector('main .notice.bad');
    await press(page, 'Continue with my version');
    assert.equal(await page.inputValue('#compose'), edited);
    await press(page, 'Show plan');
    await waitForText(page, '.diff', 'shop_api');
  }),

  'the plan for a config shows the lines that change': () => asAdmin(async (page) => {
    const file = (count) => `services:\n  app: {image: rswarm/demo, configs: [ini]}\nconfigs:\n  ini: {content: "[pool]\\nsize = ${count}"}\n`;
    const expectDiff = async () => {
      await press(page, 'Show plan');
      await waitForText(page, '.diff-remove', '- size = 1');
      await waitForText(page, '.diff-add', '+ size = 2');
    };
    page.on('dialog', (dialog) => dialog.accept());
    await rswarm('--namespace staging stack deploy --detach=false pool -c', writeFile('pool.yaml', file(1)));
    assert.match(await rswarm('config update --dry-run staging/pool_ini', writeFile('value', '[pool]\nsize = 2')), /- size = 1\n\+ size = 2/);
    await visit(page, 'config/staging/pool_ini');
    await press(page, 'Edit');
    await page.fill('dialog textarea', '[pool]\nsize = 2');
    await expectDiff();
    await press(page, 'Close dialog');
    await visit(page, 'deploy/staging/pool');
    await page.fill('#compose', file(2));
    await expectDiff();
    await rswarm('stack rm staging/pool');
  }),

  'a dialog asks before it discards text': () => asAdmin(async (page) => {
    await visit(page, 'config/settings');
    await press(page, 'Edit');
    await page.fill('dialog textarea', 'edited');
    // Playwright dismisses the confirmation.
    await page.keyboard.press('Escape');
    await page.keyboard.press('Escape');
    await press(page, 'Cancel');
    assert.equal(await page.inputValue('dialog textarea'), 'edited');
    page.on('dialog', (dialog) => dialog.accept());
    await press(page, 'Cancel');
    await page.waitForSelector('dialog', { state: 'hidden' });
  }),
};
