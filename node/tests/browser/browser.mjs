// The browser, and what tests do with its pages.
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join, resolve } from 'node:path';
import { UI_HOST } from './fixture.mjs';
import { TIMEOUT_MS, nodeAddress, rswarm, run } from './lab.mjs';

const require = createRequire(resolve(process.env.RSWARM_BROWSER_TOOLS, 'index.js'));

export const ORIGIN = `https://${UI_HOST}`;
export const DESKTOP = { width: 1360, height: 860 };
export const PHONE = { width: 390, height: 844 };

export const browser = await require('playwright-core').chromium.launch({
  executablePath: await run('sh', ['-c', 'command -v chromium']),
  args: ['--disable-gpu', '--disable-quic', '--no-proxy-server', '--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run',
    `--host-resolver-rules=MAP *.internal ${nodeAddress}, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`],
});

// Runs `steps` on a page without cookies. Script errors and violations of the content security policy fail it.
export async function withPage(steps) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: DESKTOP, locale: 'en-US', reducedMotion: 'reduce' });
  context.setDefaultTimeout(TIMEOUT_MS);
  // This serves the UI's files from a directory, so that changes to them need no build.
  const { RSWARM_BROWSER_FILES: files } = process.env;
  if (files) {
    await context.route(/\/\/[^/]+\/[\w-]+\.(js|css)$/, (route) => {
      const path = join(files, new URL(route.request().url()).pathname);
      return existsSync(path) ? route.fulfill({ path }) : route.continue();
    });
  }
  const page = await context.newPage();
  const errors = [];
  page.on('pageerror', (error) => errors.push(error.stack));
  page.on('console', (message) => message.text().includes('Content Security Policy') && errors.push(message.text()));
  try {
    await steps(page);
    assert.deepEqual(errors, []);
  } catch (cause) {
    const text = await page.locator('main, #banner, dialog[open]').allInnerTexts();
    throw new Error([cause.stack, ...errors, `${page.url()} shows:`, ...text.map((part) => part.replace(/\s+/g, ' ').slice(0, 1500))].join('\n'));
  } finally {
    await context.close();
  }
}

export async function signInWithLink(page, ...options) {
  await page.goto((await rswarm('ui --link --user ann', ...options)).match(/https:\S+/)[0]);
  await page.click('#link');
  await page.waitForSelector('#sidebar a[href="#/services"]', { state: 'attached' });
}

export const asAdmin = (steps) => withPage(async (page) => {
  await signInWithLink(page);
  await steps(page);
});

// Signs in with a new API token, and returns the token's name.
export async function signInWithToken(page, role, namespace = 'default') {
  const name = `${role}-${Date.now()}`;
  const token = await rswarm(`token create -q ${name} --role ${role} --namespace ${namespace}`);
  await page.goto(ORIGIN);
  await page.fill('#token', token);
  await page.press('#token', 'Enter');
  await page.waitForSelector('#sidebar a[href="#/services"]');
  return name;
}

// Opens a screen, and waits for its data.
export async function visit(page, path) {
  await page.evaluate((hash) => location.hash === hash || new Promise((done) => {
    addEventListener('hashchange', () => requestAnimationFrame(done), { once: true });
    location.hash = hash;
  }), `#/${path}`);
  await page.waitForFunction(() => document.querySelector('h1') && !document.querySelector('[aria-busy=true]'));
}

export const press = (scope, name) => scope.getByRole('button', { name, exact: true }).click();
export const waitForText = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

// Applies the plan in the dialog, and waits for its success.
export async function applyPlan(page, retries = 2) {
  await waitForText(page, '[data-step=plan] .command', /^rswarm /);
  await press(page, 'Apply');
  const outcome = page.locator('[data-step=done] [role=status] .notice');
  // Tasks of an earlier step may still be settling.
  if (retries && /out of date/.test(await outcome.innerText())) {
    await press(page, 'Plan again');
    return applyPlan(page, retries - 1);
  }
  assert.match(await outcome.getAttribute('class'), /good/, await outcome.innerText());
  await press(page, 'Close');
}

// Posts JSON from the page, bypassing its controls, and returns the status.
export const post = (page, url, body) =>
  page.evaluate(async ([url, body]) => (await fetch(url, { method: 'POST', body })).status, [url, JSON.stringify(body)]);

// Runs axe in the light theme on a desktop and in the dark theme on a phone, and checks that the page fits both.
export async function checkAccessibility(page) {
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(require('axe-core').source);
  for (const [colorScheme, viewport] of [['dark', PHONE], ['light', DESKTOP]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(viewport);
    const violations = await page.evaluate(async () => {
      // A render in the middle of a run would detach the elements that axe has collected.
      const [requestFrame, deferred] = [requestAnimationFrame, []];
      window.requestAnimationFrame = (callback) => deferred.push(callback);
      await new Promise(requestFrame);
      const { violations } = await axe.run({ resultTypes: ['violations'], preload: false });
      window.requestAnimationFrame = requestFrame;
      deferred.forEach((callback) => requestFrame(callback));
      const overflowing = [...document.querySelectorAll('html, dialog[open], .card')].filter((it) => it.scrollWidth > it.clientWidth);
      return [
        ...violations.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`),
        ...overflowing.map((element) => `overflow: ${element.innerText.slice(0, 80)}`),
      ];
    });
    assert.deepEqual(violations, []);
  }
}
