// The modal dialog. Its controller has `view()`, and optionally `style`, `step`, `afterRender()`, `hasEdits()` and
// `dispose()`.
import { iconButton } from './components.js';
import { h, redraw, render } from './dom.js';

const element = document.getElementById('dialog');
let controller = null;
let renderedStep;

export function openDialog(next) {
  if (controller) return;
  controller = next;
  renderDialog();
}

export const dialogHasEdits = () => Boolean(controller?.hasEdits?.());

// Closes the dialog, unless the user wants to keep editing.
export function closeDialog() {
  if (!controller || (dialogHasEdits() && !confirm('Discard what you entered?'))) return;
  controller.dispose?.();
  controller = null;
  element.close();
  element.replaceChildren();
  redraw();
}

export const dialogHeader = (title) => h('div', { class: 'card-header' },
  h('h2', { id: 'dialog-title' }, title), iconButton('close', 'Close dialog', closeDialog));

export function renderDialog() {
  if (!controller) return;
  element.className = controller.style || '';
  render(element, controller.view());
  if (!element.open) element.showModal();
  else if (controller.step !== renderedStep) element.querySelector('[autofocus]')?.focus();
  renderedStep = controller.step;
  controller.afterRender?.();
}

element.oncancel = (event) => {
  event.preventDefault();
  closeDialog();
};
// Browsers ignore `preventDefault` on a second Escape. The next render reopens a dialog that the user chose to keep.
element.onclose = redraw;
