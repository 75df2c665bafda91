// Cross-site requests, sessions, the content security policy, and markup in user-supplied strings.
import assert from 'node:assert/strict';
import {
  ORIGIN, applyPlan, asAdmin, checkAccessibility, post, press, signInWithLink, signInWithToken, visit, waitForText, withPage,
} from './browser.mjs';
import { createService } from './fixture.mjs';
import { inspect, rswarm, until } from './lab.mjs';
import { visitEveryScreen } from './screens.mjs';

const MARKUP = '"><img src=x onerror=alert(1)><script>alert(1)</script>';
const SCALE = { action: 'service.scale', id: 'shop_api', values: { replicas: '0' } };

const assertNoMarkup = async (page) => assert.equal(await page.locator('body img, body script').count(), 0);

export default {
  'another site on the same gateway cannot apply a plan, even with its token': () => asAdmin(async (page) => {
    const { token } = await page.evaluate(async (body) => (await fetch('/api/plan', { method: 'POST', body })).json(), JSON.stringify(SCALE));
    const [cookie] = await page.context().cookies();
    assert.ok(cookie.httpOnly && cookie.secure && cookie.sameSite !== 'None');
    // A sibling subdomain would get the cookie despite SameSite, so the origin check must suffice.
    await page.context().addCookies([{ ...cookie, sameSite: 'None' }]);
    const other = await page.context().newPage();
    for (const path of ['/api/apply', '/api/shell', '/logout']) {
      await other.goto('https://shop.internal/');
      const response = other.waitForResponse(ORIGIN + path);
      await other.evaluate(([action, token]) => {
        const form = Object.assign(document.createElement('form'), { action, method: 'POST', enctype: 'text/plain' });
        form.append(Object.assign(document.createElement('input'), { name: `{"token":"${token}","padding":"`, value: '"}' }));
        document.body.appendChild(form).submit();
      }, [ORIGIN + path, token]);
      assert.equal((await response).status(), 403, path);
      await other.waitForURL(ORIGIN + path);
    }
    assert.equal((await inspect('service', 'shop_api')).Spec.Mode.Replicated.Replicas, 2);
  }),

  'the content security policy blocks inline code and other origins': () => asAdmin(async (page) => {
    const policy = (await page.reload()).headers()['content-security-policy'];
    assert.match(policy, /default-src 'none'.*frame-ancestors 'none'/);
    assert.doesNotMatch(policy, /unsafe|\*/);
    page.removeAllListeners('console');
    await page.evaluate(() => {
      window.blocked = new Set();
      addEventListener('securitypolicyviolation', (event) => blocked.add(event.effectiveDirective));
      for (const tag of ['script', 'style']) document.body.append(Object.assign(document.createElement(tag), { textContent: 'window.hasRun = true' }));
      fetch('https://shop.internal/').catch(() => {});
    });
    await until(() => page.evaluate(() => blocked.size === 3 && !window.hasRun));
  }),

  'an expired session keeps edits, which can be deployed after signing in again': () => withPage(async (page) => {
    await signInWithLink(page, '--ttl', '30s');
    await visit(page, 'deploy');
    await page.fill('[name=name]', 'late');
    await page.fill('#compose', 'services:\n  app:\n    image: rswarm/demo\n');
    await waitForText(page, '#banner', 'Your session has expired');
    assert.equal(await post(page, '/api/plan', SCALE), 401);
    await checkAccessibility(page);
    await signInWithLink(await page.context().newPage());
    await page.bringToFront();
    await page.waitForSelector('#banner .notice', { state: 'detached' });
    await press(page, 'Show plan');
    await applyPlan(page);
    await rswarm('stack rm late');
  }),

  'signing out and revoking the token both end the session': () => withPage(async (page) => {
    await signInWithToken(page, 'editor');
    const cookies = await page.context().cookies();
    await press(page, 'Sign out');
    await page.waitForSelector('#token');
    await checkAccessibility(page);
    await page.context().addCookies(cookies);
    await until(async () => await post(page, '/api/plan', SCALE) === 401);
    await rswarm('token rm', await signInWithToken(page, 'editor'));
    await page.waitForSelector('#token');
  }),

  'the header and the buttons follow a change of role': () => withPage(async (page) => {
    await rswarm('user add bob --role editor');
    await page.goto((await rswarm('ui --link --user bob')).match(/https:\S+/)[0]);
    await page.click('#link');
    await waitForText(page, '#header', 'editor in default');
    // This is shorter than the interval at which the page polls its user.
    page.setDefaultTimeout(15_000);
    for (const [role, state] of [['viewer', 'detached'], ['admin', 'visible']]) {
      await rswarm(`role grant ${role} --user bob`);
      await waitForText(page, '#header', `${role} in default`);
      await page.getByRole('link', { name: 'Deploy a stack' }).waitFor({ state });
    }
    await rswarm('user rm bob');
  }),

  'a member of one namespace sees nothing of another': () => withPage(async (page) => {
    await signInWithToken(page, 'admin', 'staging');
    for (const path of ['', 'events', 'stacks', 'services', 'tasks', 'routes', 'volumes', 'secrets', 'node/n1', 'logs?grep=e']) {
      await visit(page, path);
      assert.doesNotMatch(await page.innerText('main'), /shop|api-key/, path);
    }
  }),

  'markup in specs, output, events and URLs stays text': () => asAdmin(async (page) => {
    await createService('markup -d --restart-delay 1s -e', `NOTE=${MARKUP}`, '--label', `note=${MARKUP}`, 'rswarm/demo', '--port', MARKUP);
    await createService('missing -d --restart-condition none tools:1', MARKUP.slice(2));
    const encoded = encodeURIComponent(MARKUP);
    for (const path of [
      'service/markup', 'service/markup?tab=config', 'service/markup?tab=logs', 'logs?grep=onerror', 'events?q=missing', 'tasks?q=missing', '',
      `stack/${encoded}`, `deploy/${encoded}`, `logs/${encoded}`,
    ]) {
      await visit(page, path);
      await waitForText(page, 'main', '<img src=x');
      await assertNoMarkup(page);
    }
    await rswarm('service rm markup missing');
  }),

  'markup in any string of any response stays text': () => asAdmin(async (page) => {
    // Names are validated, so markup is added to the responses, except to the values that the page navigates by.
    await page.addInitScript((markup) => {
      const KEPT = ['id', 'kind', 'kinds', 'tab', 'logs', 'action', 'type', 'value', 'At'];
      const taint = (value) => {
        if (typeof value === 'string') return value && value + markup;
        if (Array.isArray(value)) return value.map(taint);
        if (!value || typeof value !== 'object') return value;
        return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, KEPT.includes(key) ? item : taint(item)]));
      };
      const [{ json }, { parse }] = [Response.prototype, JSON];
      Response.prototype.json = function () { return json.call(this).then(taint); };
      JSON.parse = (text) => /^\{"set"/.test(text) ? taint(parse(text)) : parse(text);
    }, MARKUP);
    await page.reload();
    await waitForText(page, '#header', MARKUP);
    await visitEveryScreen(page, () => assertNoMarkup(page));
    await visit(page, 'service/worker');
    await page.click('[data-action="service.restart"]');
    await waitForText(page, '.diff', MARKUP);
    await assertNoMarkup(page);
  }),
};
