// Deploys a new stack, or edits and redeploys one, from a Compose file and its variables.
import { ActionDialog } from './action.js';
import { requestJson, session, withQuery } from './api.js';
import { button, card, checkbox, field, form, iconButton, input, link, message, notice, pageHeader, preformatted, queryView } from './components.js';
import { closeDialog, openDialog } from './dialog.js';
import { h, update } from './dom.js';
import { discardDraft, getDraft, saveDraft } from './drafts.js';
import { icon } from './icons.js';
import { refreshQueries, useQuery } from './query.js';
import { currentRoute, listUrl, objectUrl } from './routes.js';

const FILE_BYTES_MAX = 1 << 20;
const EXAMPLE = 'services:\n  web:\n    image: nginx\n    ports:\n      - 8080:80';

let editor = null;

export function editorScreen({ id }) {
  if (editor?.id !== id) editor = new Editor(id);
  const title = id ? `Edit ${id}` : 'Deploy a stack';
  const parent = id ? link(objectUrl('stack', id), id) : link(listUrl('stack'), 'Stacks');
  const query = id ? useQuery(`source ${id}`, withQuery('/api/source', { id })) : { data: {} };
  // A draft stays editable even if its stack cannot be loaded.
  const data = query.data || (query.error && getDraft(id) && {});
  return {
    title,
    content: [
      pageHeader({ title, parent, subtitle: 'Nothing changes until you have reviewed the plan.' }),
      queryView({ ...query, data }, (source) => editor.view(source)),
    ],
  };
}

class Editor {
  // `id` is the stack's name, or empty for a new stack.
  constructor(id) {
    this.id = id;
  }

  get draft() {
    const { text = '', release } = this.source;
    return getDraft(this.id) || { name: this.id, text, release, prune: false, variables: variablesOf(this.source) };
  }

  get qualifiedName() {
    const name = this.draft.name.trim();
    const { namespaces } = session.user;
    const namespace = session.namespace || (namespaces.length === 1 ? namespaces[0] : 'default');
    return this.id || (name.includes('/') || namespace === 'default' ? name : `${namespace}/${name}`);
  }

  edit(changes) {
    saveDraft(this.id, { ...this.draft, ...changes });
  }

  discard() {
    if (!confirm('Discard your edits?')) return;
    discardDraft(this.id);
    update(this, { error: null, remarks: null });
  }

  async openFile(picker) {
    const [file] = picker.files;
    picker.value = '';
    if (!file) return;
    if (file.size > FILE_BYTES_MAX) return update(this, { error: `${file.name} is larger than 1 MiB.` });
    if (this.draft.text !== (this.source.text || '') && !confirm(`Replace your edits with ${file.name}?`)) return;
    await file.text().then((text) => this.edit({ text: text.replace(/\r\n?/g, '\n') }), ({ message: error }) => update(this, { error }));
  }

  async requestPlan() {
    if (this.isPlanning) return;
    const [saved, id, { text, prune, release, variables }] = [getDraft(this.id), this.qualifiedName, this.draft];
    const duplicate = variables.find(({ name }, index) => variables.findIndex((other) => other.name === name) < index);
    if (duplicate) return update(this, { error: `The variable ${duplicate.name} is set twice.` });
    const body = {
      action: 'stack.deploy', id,
      values: { text, prune: String(prune), release: release ? String(release) : undefined },
      variables: Object.fromEntries(variables.map(({ name, value, isStored }) => [name, isStored && !value ? null : value])),
    };
    update(this, { isPlanning: true, error: null, remarks: null });
    try {
      const plan = await requestJson('/api/plan', { body });
      if (getDraft(this.id) !== saved) this.error = 'You made further edits while the plan was computed. Show the plan again.';
      else if (!plan.token) this.showRejection(plan);
      else if (this.isVisible()) this.showPlan(plan, id, saved);
    } catch (error) {
      this.error = error.message;
      refreshQueries();
    }
    update(this, { isPlanning: false });
    scrollTo(0, 0);
  }

  isVisible() {
    return editor === this && currentRoute().name === 'deploy';
  }

  showRejection({ missing = [], remarks = [], warnings = [] }) {
    this.remarks = [...remarks, ...warnings.map((text) => ({ text }))];
    if (!missing.length) return;
    this.error = `Enter a value for ${missing.join(', ')}.`;
    const others = this.draft.variables.filter(({ name }) => !missing.includes(name));
    this.edit({ variables: [...others, ...missing.map((name) => ({ name, value: '' }))] });
  }

  showPlan(plan, name, planned) {
    const onReplan = () => {
      closeDialog();
      this.requestPlan();
    };
    const onSuccess = () => {
      // The user may have closed the dialog and continued to edit.
      if (getDraft(this.id) !== planned) return;
      discardDraft(this.id);
      if (this.isVisible()) location.hash = objectUrl('stack', name);
    };
    openDialog(new ActionDialog({ label: `Deploy ${name}` }, { plan, onReplan, onSuccess }));
  }

  view(source) {
    this.source = source;
    const { name, text, prune, release } = this.draft;
    return form(() => this.requestPlan(), { class: 'column' },
      h('div', { class: 'column', role: 'status' },
        source.note && notice('info', message(source.note)),
        (source.release ?? release) !== release && this.conflictView(),
        this.error && notice('bad', message(this.error)),
        this.remarks?.map(({ line, text, is_refused }) => notice(is_refused ? 'bad' : 'waiting',
          line > 0 && button(`Line ${line}`, () => selectLine(line), { class: 'inline' }), message(text)))),
      h('div', { class: 'editor' },
        card({
          title: 'Compose file',
          aside: h('label', { class: 'button' }, 'Open file…',
            h('input', { type: 'file', class: 'sr-only', onchange: ({ target }) => this.openFile(target) })),
        }, codeInput(text, (text) => this.edit({ text }))),
        h('div', { class: 'column' },
          card({ title: 'Stack' }, h('div', { class: 'card-body' },
            field('Name', input(name, (name) => this.edit({ name }), { name: 'name', required: true, readonly: Boolean(this.id), placeholder: 'name or namespace/name' })),
            name && this.qualifiedName !== name && h('p', { class: 'muted small' }, `Deploys as ${this.qualifiedName}.`),
            checkbox('Remove objects that are no longer in the file', prune, (prune) => this.edit({ prune })))),
          this.variablesView(),
          h('div', { class: 'row' },
            h('button', { class: 'primary' }, this.isPlanning ? 'Planning…' : 'Show plan'),
            getDraft(this.id) && button('Discard edits', () => this.discard())))));
  }

  conflictView() {
    const { release, text } = this.source;
    const keepEdits = () => {
      const added = variablesOf(this.source).filter(({ name }) => !this.draft.variables.some((variable) => variable.name === name));
      this.edit({ release, variables: [...this.draft.variables, ...added] });
      this.error = null;
    };
    return notice('waiting', h('div', { class: 'column' },
      h('p', {}, release
        ? [h('b', {}, `Release ${release} was deployed after you began editing. `), 'Deploying your version would replace it.']
        : 'The stack was removed after you began editing. Deploying your version would create it again.'),
      text && h('details', {}, h('summary', {}, `Show release ${release}`), preformatted(text)),
      h('div', {}, button('Continue with my version', keepEdits))));
  }

  variablesView() {
    const splice = (...args) => this.edit({ variables: this.draft.variables.toSpliced(...args) });
    const row = ({ name, value, isStored, isLost }, index) => {
      const change = (changes) => splice(index, 1, { ...this.draft.variables[index], ...changes });
      // A one-line field would turn the line breaks of a key or certificate into spaces.
      const onpaste = (event) => {
        const text = event.clipboardData.getData('text');
        if (!text.trim().includes('\n') && !value.includes('\n')) return;
        event.preventDefault();
        change({ value: text, isLost: false });
      };
      return h('div', { class: 'variable' },
        input(name, (name) => change({ name }), { 'aria-label': `Name of variable ${index + 1}`, placeholder: 'NAME', required: true, readonly: isStored, pattern: '\\w+' }),
        input(value, (value) => change({ value, isLost: false }), {
          'aria-label': `Value of ${name}`, type: this.showsValues ? 'text' : 'password', autocomplete: 'new-password', required: isLost,
          placeholder: isLost ? 'enter it again' : isStored ? 'unchanged' : 'empty', readonly: value.includes('\n'), onpaste,
        }),
        iconButton('close', `Remove variable ${name}`, () => splice(index, 1)));
    };
    const { variables } = this.draft;
    return card({ title: 'Variables', aside: button([icon('plus'), 'Add'], () => splice(Infinity, 0, { name: '', value: '' })) },
      h('div', { class: 'card-body' }, variables.map(row), variables.length
        ? checkbox('Show what I type', Boolean(this.showsValues), (showsValues) => update(this, { showsValues }))
        : h('p', { class: 'muted' }, message('Values for `${NAME}` in the file.'))));
  }
}

// The fields for a release's variables. The values of secrets are not stored, so they are required.
const variablesOf = ({ variables = [], secret_variables: secrets = [] }) => [
  ...variables.map(({ name }) => ({ name, value: '', isStored: true })),
  ...secrets.map((name) => ({ name, value: '', isLost: true })),
];

// A text area with line numbers.
const codeInput = (text, onChange) => h('div', { class: 'code-input' },
  h('div', { 'aria-hidden': 'true' }, text.split('\n').map((_, index) => index + 1).join('\n')),
  input(text, onChange, {
    id: 'compose', 'aria-label': 'Compose file', required: true, wrap: 'off', placeholder: EXAMPLE,
    onscroll: ({ target }) => target.previousSibling.scrollTo(0, target.scrollTop),
  }, 'textarea'));

function selectLine(number) {
  const area = document.getElementById('compose');
  const lines = area.value.split('\n').slice(0, number);
  const end = lines.join('\n').length;
  area.focus();
  area.setSelectionRange(end - lines.at(-1).length, end);
  area.scrollTop = (number - 5) * Number.parseFloat(getComputedStyle(area).lineHeight);
}
