// Every action as each role. A role that may perform it does, and the effect is checked outside the browser. For the
// other roles, the button is disabled and the server rejects the request.
import assert from 'node:assert/strict';
import { applyPlan, asAdmin, checkAccessibility, post, press, signInWithToken, visit, waitForText, withPage } from './browser.mjs';
import { commit, createService, httpsRequest, webhookRequests } from './fixture.mjs';
import { inspect, rswarm, until, writeFile } from './lab.mjs';

const ROLES = ['viewer', 'operator', 'editor', 'admin', 'cluster-admin'];

const spec = async (name) => (await inspect('service', name)).Spec;
const replicas = async (name) => (await spec(name)).Mode.Replicated.Replicas;
const updateStatus = async (name) => (await inspect('service', name)).UpdateStatus;
const prints = async (command, pattern) => new RegExp(pattern, 'm').test(await rswarm(command));
const stackFile = (count) => `services:\n  app:\n    image: rswarm/demo\n    deploy: {replicas: ${count}}\n`;

// Each case has the lowest `role` that may perform it. `verify` checks the effect, or `observe` must return something
// new afterward. A role that may not perform it leaves the effect to `fallback`, if later cases depend on it.
const cases = (name) => [
  {
    action: 'service.scale', id: name, role: 'operator', fields: { replicas: '2' },
    prepare: () => createService(`${name} rswarm/demo`), verify: async () => await replicas(name) === 2, fallback: `service scale -d ${name}=2`,
  },
  { action: 'service.restart', id: name, role: 'operator', observe: async () => (await spec(name)).TaskTemplate.ForceUpdate },
  { action: 'service.rollback', id: name, role: 'operator', fields: { to: '1' }, verify: async () => await replicas(name) === 1 },
  {
    action: 'service.promote', id: name, role: 'operator', prepare: () => rswarm(`service update --env-add A=1 --canary 50% ${name}`),
    verify: async () => (await updateStatus(name)).State === 'completed', fallback: `service promote ${name}`,
  },
  {
    action: 'service.pause', id: name, role: 'operator', prepare: () => rswarm(`service update -d --constraint-add node.labels.${name}==1 ${name}`),
    verify: async () => (await updateStatus(name)).State === 'paused', fallback: `service pause ${name}`,
  },
  {
    action: 'service.resume', id: name, role: 'operator', prepare: () => rswarm(`node update --label-add ${name}=1 n1`),
    verify: async () => (await updateStatus(name)).State === 'completed',
  },
  { action: 'service.remove', id: name, role: 'editor', verify: async () => !await prints('service ls', `${name} `), fallback: `service rm ${name}` },
  {
    action: 'stack.rollback', id: name, role: 'editor', verify: async () => await replicas(`${name}_app`) === 1,
    prepare: () => rswarm(`stack deploy --detach=false ${name} -c`, writeFile('stack.yaml', stackFile(0))),
  },
  { action: 'stack.remove', id: name, role: 'editor', verify: async () => !await prints('service ls', name), fallback: `stack rm ${name}` },
  { action: 'sync.now', id: 'infra', role: 'editor', prepare: () => commit(name), verify: async () => (await spec('docs_site')).Labels.version === name },
  { action: 'sync.pause', id: 'infra', role: 'operator', verify: () => prints('sync ls', '[Pp]aused'), fallback: 'sync pause infra' },
  { action: 'sync.resume', id: 'infra', role: 'editor', verify: async () => !await prints('sync ls', '[Pp]aused'), fallback: 'sync resume infra' },
  { action: 'cron.run', id: 'report', role: 'operator', observe: () => rswarm('cron inspect report') },
  { action: 'cron.suspend', id: 'report', role: 'operator', verify: () => prints('cron ls', 'suspended'), fallback: 'cron suspend report' },
  { action: 'cron.resume', id: 'report', role: 'operator', verify: async () => !await prints('cron ls', 'suspended'), fallback: 'cron resume report' },
  { action: 'secret.rotate', id: 'api-key', role: 'editor', fields: { value: name }, verify: () => prints('exec worker cat /run/secrets/api-key', name) },
  { action: 'config.update', id: 'settings', role: 'editor', fields: { value: name }, verify: () => prints('exec worker cat /settings', name) },
  { action: 'backup.run', id: 'shop_data', role: 'operator', observe: () => rswarm('volume backup inspect shop_data') },
  { action: 'volume.move', id: 'shop_data', role: 'editor', observe: () => rswarm('service ps shop_db -f desired-state=running --format {{.Node}}') },
  { action: 'node.drain', id: 'n3', role: 'cluster-admin', verify: () => prints('node ls', 'Drain'), fallback: 'node update --availability drain n3' },
  {
    action: 'node.activate', id: 'n3', role: 'cluster-admin',
    verify: async () => !await prints('node ls', 'Drain'), fallback: 'node update --availability active n3',
  },
  { action: 'certificate.renew', id: 'shop.internal', role: 'cluster-admin', observe: async () => (await httpsRequest('shop.internal', '/')).serialNumber },
  { action: 'cluster.backup', kind: 'backup', id: '(cluster)', role: 'cluster-admin', isHidden: true, observe: () => rswarm('backup inspect') },
  { action: 'alert.test', id: 'ops', role: 'cluster-admin', isHidden: true, observe: () => webhookRequests.filter((body) => /test/i.test(body)).length },
];

async function perform(page, isAllowed, { action, kind = action.split('.')[0], id, fields = {}, isHidden, prepare, verify, observe, fallback }) {
  await prepare?.();
  const button = page.locator(`.page-header [data-action="${action}"]`);
  // Leaving the screen discards what the previous case loaded.
  await visit(page, 'none');
  await visit(page, `${kind}/${id}`);
  if (!isAllowed) {
    if (!isHidden) assert.ok(await button.isDisabled(), action);
    assert.equal(await post(page, '/api/plan', { action, id, values: fields }), 403, action);
    if (fallback) await rswarm(fallback);
    return;
  }
  const before = await observe?.();
  // The button moves into or out of the menu when the object's state changes.
  await until(async () => {
    if (await page.isVisible('dialog')) return true;
    if (await button.count() && !await button.isVisible()) await page.click('.menu summary', { timeout: 2000 });
    await button.click({ timeout: 2000 });
    return true;
  });
  for (const [name, value] of Object.entries(fields)) await page[name === 'to' ? 'selectOption' : 'fill'](`dialog [name=${name}]`, value);
  if (await page.locator('dialog .field').count()) await press(page, 'Show plan');
  await applyPlan(page);
  await until(verify || (async () => await observe() !== before));
}

async function deploy(page, isAllowed, name) {
  await visit(page, 'stacks');
  assert.equal(await page.getByRole('link', { name: 'Deploy a stack' }).isVisible(), isAllowed);
  if (!isAllowed) {
    assert.equal(await post(page, '/api/plan', { action: 'stack.deploy', id: name, values: { text: stackFile(1) } }), 403);
    return rswarm(`stack deploy --detach=false ${name} -c`, writeFile('stack.yaml', stackFile(1)));
  }
  await visit(page, 'deploy');
  await page.fill('[name=name]', name);
  await page.fill('#compose', stackFile(1));
  await press(page, 'Show plan');
  await applyPlan(page);
  assert.equal(await replicas(`${name}_app`), 1);
}

async function useShell(page, isAllowed) {
  await visit(page, 'service/worker');
  if (!isAllowed) {
    assert.equal(await page.getByRole('button', { name: 'Shell' }).count(), 0);
    const task = await rswarm('service ps worker -q -f desired-state=running');
    return assert.equal(await post(page, '/api/shell', { task, command: '', cols: 80, rows: 24 }), 403);
  }
  await press(page, 'Shell');
  await waitForText(page, '.screen', '#');
  await page.keyboard.type('echo "<img src=x>$((6 * 7))"\n');
  await waitForText(page, '.screen', '<img src=x>42');
  await checkAccessibility(page);
  await page.keyboard.type('exit 59');
  await page.keyboard.press('Backspace');
  await page.keyboard.press('Enter');
  await waitForText(page, 'dialog', 'Exited with code 5');
  await press(page, 'Close dialog');
}

const testRole = (role) => withPage(async (page) => {
  const has = (required) => ROLES.indexOf(role) >= ROLES.indexOf(required);
  const name = await (role === 'cluster-admin' ? signInWithToken(page, 'admin', '*') : signInWithToken(page, role));
  await useShell(page, has('editor'));
  await deploy(page, has('editor'), name);
  for (const testCase of cases(name)) await perform(page, has(testCase.role), testCase);
});

export default {
  ...Object.fromEntries(ROLES.map((role) => [`the role ${role} can perform exactly its actions`, () => testRole(role)])),

  'a drain can move the volumes of its node first': () => asAdmin(async (page) => {
    await createService('stored --constraint node.hostname==n3 --mount source=stored,target=/data rswarm/demo');
    await rswarm('service update --constraint-rm node.hostname==n3 stored');
    const hasMoved = () => prints('service ps stored -f desired-state=running --format {{.Node}}', '^n[12]$');
    await perform(page, true, { action: 'node.evacuate', id: 'n3', verify: async () => await prints('node ls', 'Drain') && hasMoved() });
    await rswarm('node update --availability active n3');
    await rswarm('service rm stored');
  }),

  'a rollback names its target, waits for confirmation, and rejects a stale plan': () => asAdmin(async (page) => {
    await createService('revised rswarm/demo');
    await rswarm('service scale revised=2');
    await visit(page, 'service/revised?tab=history');
    await press(page, 'Roll back to revision 1');
    await waitForText(page, 'dialog h2', /revision 1 \(rswarm\/demo/);
    assert.equal(await replicas('revised'), 2);
    await rswarm('service scale revised=3');
    await press(page, 'Apply');
    await press(page, 'Plan again');
    assert.equal(await replicas('revised'), 3);
    await applyPlan(page);
    assert.equal(await replicas('revised'), 1);
    await rswarm('service rm revised');
  }),

  'a progress stream that breaks off is not reported as a success': () => asAdmin(async (page) => {
    await page.route('**/api/apply', (route) => route.fulfill({ body: '{"line":"started"}\n' }));
    await visit(page, 'service/worker');
    await press(page, 'Restart');
    await press(page, 'Apply');
    await waitForText(page, 'dialog .notice.bad', 'the outcome is unknown');
  }),
};
