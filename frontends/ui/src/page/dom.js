// A minimal virtual DOM. Patching only what differs preserves focus, selection and scroll positions. Strings always
// become text nodes.

const SVG_TAGS = new Set(['svg', 'path', 'line', 'title']);

let renderer = () => {};
let isScheduled = false;

// Describes an element. Properties that begin with `on` are listeners, and `key` tells siblings apart. A falsy child
// becomes empty text, so that its siblings keep their positions.
export function h(tag, props, ...children) {
  return { tag, key: props.key, props, children: normalize(children) };
}

export const render = (parent, ...children) => patchChildren(parent, normalize(children));

export function setRenderer(callback) {
  renderer = callback;
}

// Schedules one render of the page for any number of changes.
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    renderer();
  });
}

// Changes an object and redraws.
export function update(state, changes) {
  Object.assign(state, changes);
  redraw();
}

// This is several times as fast as `Array.flat`.
function normalize(children, flat = []) {
  for (let index = 0; index < children.length; index += 1) {
    const child = children[index];
    if (Array.isArray(child)) normalize(child, flat);
    else flat.push(child || child === 0 ? child : '');
  }
  return flat;
}

// Patches children in place until one was added, removed or moved, which is rare.
function patchChildren(parent, children) {
  let node = parent.firstChild;
  let index = 0;
  for (; node && index < children.length && canReuse(node, children[index]); node = node.nextSibling, index += 1) patch(node, children[index]);
  if (node || index < children.length) rearrangeChildren(parent, node, children.slice(index));
}

// Makes the nodes from `first` on match `children`.
function rearrangeChildren(parent, first, children) {
  const [nodes, before] = [[], first ? first.previousSibling : parent.lastChild];
  for (let node = first; node; node = node.nextSibling) nodes.push(node);
  const keys = new Set(children.map((child) => child.key));
  const keyed = new Map();
  for (const node of nodes) {
    const key = node.vnode?.key;
    if (key === undefined) continue;
    if (keys.has(key)) keyed.set(key, node);
    else node.remove();
  }
  let cursor = before ? before.nextSibling : parent.firstChild;
  const removeNext = () => {
    const node = cursor;
    cursor = node.nextSibling;
    node.remove();
  };
  for (const child of children) {
    const existing = child.key === undefined ? cursor : keyed.get(child.key);
    keyed.delete(child.key);
    const node = existing && canReuse(existing, child) ? existing : createNode(child);
    if (node === cursor) {
      cursor = cursor.nextSibling;
    } else {
      if (cursor && cursor.vnode?.key === undefined) removeNext();
      insert(parent, node, cursor);
    }
    patch(node, child);
  }
  while (cursor) removeNext();
}

// Inserts an element and restores the focus, which the browser drops when an element moves.
function insert(parent, node, before) {
  const focused = node.contains(document.activeElement) ? document.activeElement : null;
  parent.insertBefore(node, before);
  focused?.focus({ preventScroll: true });
}

function canReuse(node, child) {
  if (typeof child !== 'object') return node.nodeType === Node.TEXT_NODE;
  return node.vnode?.tag === child.tag && node.vnode.key === child.key;
}

function createNode(child) {
  if (typeof child !== 'object') return document.createTextNode(child);
  const { tag, props, children } = child;
  const node = SVG_TAGS.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  node.vnode = child;
  for (const name in props) setProp(node, name, props[name]);
  children.forEach((inner) => node.append(typeof inner === 'object' ? createNode(inner) : inner));
  setFormState(node, props);
  return node;
}

// A virtual node that is the same object as last time is skipped, so callers can memoize subtrees.
function patch(node, child) {
  if (typeof child !== 'object') {
    if (node.textContent !== String(child)) node.textContent = child;
    return;
  }
  const previous = node.vnode;
  if (previous === child) return;
  node.vnode = child;
  for (const name in previous.props) {
    if (!(name in child.props)) setProp(node, name, undefined);
  }
  for (const name in child.props) {
    if (previous.props[name] !== child.props[name]) setProp(node, name, child.props[name]);
  }
  patchChildren(node, child.children);
  setFormState(node, child.props);
}

// The attributes of the same names would only initialize this state.
function setFormState(node, props) {
  if ('value' in props && node.value !== props.value) node.value = props.value;
  if ('checked' in props && node.checked !== props.checked) node.checked = props.checked;
}

function setProp(node, name, value) {
  if (name === 'key' || name === 'value' || name === 'checked') return;
  if (name.startsWith('on')) {
    node[name] = value || null;
  } else if (name === 'style') {
    // The content security policy forbids the attribute, but allows the CSSOM.
    for (const property of [...node.style]) node.style.removeProperty(property);
    Object.assign(node.style, value);
  } else if (value === null || value === undefined || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? '' : value);
  }
}
