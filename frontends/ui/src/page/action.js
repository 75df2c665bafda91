// Every change takes the same steps: input, plan, progress and outcome.
import { requestJson, requestStream, session } from './api.js';
import { button, command, field, form, input, loading, message, notice, preformatted, select } from './components.js';
import { closeDialog, dialogHeader, openDialog } from './dialog.js';
import { h, redraw, update } from './dom.js';
import { icon } from './icons.js';
import { sessionNotice } from './layout.js';
import { refreshQueries } from './query.js';

const PROGRESS_LINES_MAX = 500;
const UNKNOWN_OUTCOME = 'The connection was lost, so the outcome is unknown. Check the current state before you try again.';

export const actionButton = (action) => button(action.label, () => openDialog(new ActionDialog(action)), {
  key: `${action.action} ${action.id} ${action.label}`,
  class: action.danger && 'danger',
  disabled: !action.allowed,
  title: !action.allowed && 'Your role does not allow this',
  'data-action': action.action,
});

export class ActionDialog {
  // One of `input`, `planning`, `plan`, `applying` and `done`.
  step = 'input';
  connection = new AbortController();

  // The stack editor passes the `plan` that it has requested, `onReplan`, and `onSuccess`.
  constructor(action, { plan, onReplan, onSuccess } = {}) {
    const fields = action.fields || [];
    Object.assign(this, { action, plan, onReplan, onSuccess });
    this.fields = fields.filter(({ type }) => type !== 'hidden');
    this.values = Object.fromEntries(fields.map(({ name, value, options }) => [name, value || options?.[0]?.value || '']));
    if (plan) this.step = 'plan';
    else if (!this.fields.length) this.requestPlan();
  }

  hasEdits() {
    if (this.step === 'applying' || this.outcome?.ok) return false;
    return this.fields.some(({ type, name, value }) => ['secret', 'textarea'].includes(type) && this.values[name] !== (value || ''));
  }

  dispose() {
    // An aborted request might never reach the server, so it stays open until the change has begun.
    this.isClosed = true;
    if (this.step !== 'applying' || (this.progress.length && !this.onSuccess)) this.connection.abort();
  }

  async requestPlan() {
    update(this, { step: 'planning', error: null, outcome: null });
    const body = { action: this.action.action, id: this.action.id, values: this.values };
    try {
      update(this, { plan: await requestJson('/api/plan', { body, signal: this.connection.signal }), step: 'plan' });
    } catch (error) {
      update(this, { error, step: 'input' });
    }
  }

  async apply() {
    if (this.step !== 'plan') return;
    update(this, { step: 'applying', progress: [] });
    let outcome = null;
    try {
      for await (const batch of requestStream('/api/apply', { body: { token: this.plan.token }, signal: this.connection.signal })) {
        outcome ||= batch.find(({ done }) => done);
        this.progress = [...this.progress, ...batch.map(({ line }) => line).filter(Boolean)].slice(-PROGRESS_LINES_MAX);
        if (this.isClosed) this.dispose();
        redraw();
      }
    } catch (error) {
      if (error.status) outcome = { message: error.message };
    }
    update(this, { step: 'done', outcome: outcome || { message: UNKNOWN_OUTCOME } });
    if (outcome?.ok) this.onSuccess?.();
    refreshQueries();
  }

  view() {
    const { step, plan, fields } = this;
    const hasPlan = !['input', 'planning'].includes(step);
    const hasForm = step === 'input' && fields.length > 0;
    return form(() => this.step === 'input' && this.requestPlan(), { 'data-step': step },
      dialogHeader((hasPlan && plan.title) || this.action.label.replace(/…$/, '')),
      h('div', { class: 'card-body', tabindex: -1, autofocus: !hasForm },
        session.isExpired && sessionNotice(),
        h('div', { role: 'status' }, this.statusView()),
        h('div', { class: 'column', key: step },
          hasForm && fields.map((spec, index) => this.fieldView(spec, index === 0)),
          step === 'planning' && loading(),
          step === 'plan' ? planView(plan) : hasPlan && this.progress.length > 0 && preformatted(h('span', {}, this.progress.join('\n')), 'console tail')),
        hasPlan && plan.command && h('div', {}, h('h3', {}, 'Equivalent command'), command(plan.command))),
      h('div', { class: 'card-footer', key: step }, this.buttons()));
  }

  statusView() {
    if (this.error) return notice('bad', message(this.error.message));
    if (this.step === 'applying') return notice('busy', 'Applying the change. It continues if you close this dialog.');
    return this.step === 'done' && notice(this.outcome.ok ? 'good' : 'bad', message(this.outcome.message));
  }

  fieldView({ name, label, type, options = [] }, autofocus) {
    const [value, props] = [this.values[name], { name, autofocus }];
    const onChange = (text) => update(this.values, { [name]: text });
    if (type === 'select') return field(label, select(value, options, onChange, props));
    if (type === 'number') return field(label, input(value, onChange, { ...props, type, min: 0, required: true }));
    if (type === 'text') return field(label, input(value, onChange, props));
    return field(label, input(value, onChange, { ...props, class: type, rows: type === 'secret' ? 4 : 14 }, 'textarea'));
  }

  buttons() {
    const cancel = button('Cancel', closeDialog);
    const back = this.fields.length > 0 && button('Back', () => update(this, { step: 'input' }));
    // The second click of a double click must not apply a plan that has only just appeared.
    const apply = ({ detail }) => detail < 2 && this.apply();
    switch (this.step) {
      case 'input': return [cancel, h('button', { class: 'primary' }, this.fields.length ? 'Show plan' : 'Try again')];
      case 'planning': return cancel;
      case 'plan': return [cancel, back, button('Apply', apply, { class: `primary ${this.action.danger ? 'danger' : ''}`, disabled: !this.plan.token })];
      default: return [
        this.outcome && !this.outcome.ok && [back, button('Plan again', this.onReplan || (() => this.requestPlan()))],
        button('Close', ({ detail }) => detail < 2 && closeDialog()),
      ];
    }
  }
}

const planView = ({ lines = [], warnings = [], remarks = [] }) => [
  warnings.map((warning) => notice('waiting', message(warning))),
  remarks.map(({ line, text, is_refused }) => notice(is_refused ? 'bad' : 'waiting', line > 0 && `Line ${line}: `, message(text))),
  h('div', {}, h('h3', {}, 'Plan'),
    preformatted(lines.length ? lines.map(({ kind, text }) => h('span', { class: `diff-${kind}` }, text)) : h('span', {}, 'No changes.'), 'diff')),
];

// Buttons for the first actions, and a menu for the rest.
export function actionBar(actions = []) {
  const visible = actions.length > 4 ? 3 : 4;
  return [
    actions.slice(0, visible).map(actionButton),
    actions.length > visible && h('details', { class: 'menu', key: 'menu' },
      h('summary', { class: 'button' }, 'More', icon('expand')), h('div', {}, actions.slice(visible).map(actionButton))),
  ];
}

document.addEventListener('click', ({ target }) => {
  if (!target.closest('.menu summary')) document.querySelector('.menu[open]')?.removeAttribute('open');
});
