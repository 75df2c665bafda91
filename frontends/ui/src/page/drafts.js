// Undeployed edits of stacks. They survive navigation and reloads in this tab. The values of variables are often
// passwords, so they stay in memory only.
import { redraw } from './dom.js';

const STORAGE_KEY = 'drafts';
const drafts = new Map(JSON.parse(sessionStorage.getItem(STORAGE_KEY)));

export const getDraft = (id) => drafts.get(id);
export const hasDrafts = () => drafts.size > 0;

export function saveDraft(id, draft) {
  drafts.set(id, draft);
  persist();
}

export function discardDraft(id) {
  drafts.delete(id);
  persist();
}

export function discardAllDrafts() {
  drafts.clear();
  persist();
}

function persist() {
  // After a reload, `isLost` makes the editor ask for the value again, instead of deploying without it.
  const redact = (variable) => variable.value ? { ...variable, value: '', isLost: true } : variable;
  const stored = [...drafts].map(([id, draft]) => [id, { ...draft, variables: draft.variables.map(redact) }]);
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(stored));
  } catch {
    // The storage is full. An older draft must not pass for this one, and the browser warns before a reload.
    sessionStorage.removeItem(STORAGE_KEY);
  }
  redraw();
}
