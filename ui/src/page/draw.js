// A minimal virtual DOM. Redraws patch only what differs, which preserves focus, selection and scroll positions.

// Describes an element. Properties that begin with `on` are listeners, and `key` tells siblings apart.
export function h(tag, props, ...children) {
  const { key, ...rest } = props || {};
  return { tag, key, props: rest, children: children.flat(Infinity).filter((child) => child || child === 0) };
}

// Patches an element's children to match the virtual nodes. A virtual node that is the same object as last time is
// skipped, so callers can memoize large subtrees.
export function draw(parent, children) {
  const keyed = new Map();
  for (const node of parent.childNodes) {
    if (node.drawn?.key !== undefined) keyed.set(node.drawn.key, node);
  }
  const wanted = new Set(children.map((child) => child.key).filter((key) => key !== undefined));
  for (const [key, node] of keyed) {
    if (!wanted.has(key)) node.remove();
  }
  let at = parent.firstChild;
  for (const child of children) {
    const existing = child.key === undefined ? at : keyed.get(child.key);
    const node = existing && canReuse(existing, child) ? existing : createNode(child);
    if (node === at) at = at.nextSibling;
    else insert(parent, node, at);
    update(node, child);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

// Inserts an element and restores the focus, which the browser drops when an element moves.
function insert(parent, node, at) {
  const focused = node.contains(document.activeElement) ? document.activeElement : null;
  parent.insertBefore(node, at);
  focused?.focus({ preventScroll: true });
}

function canReuse(node, child) {
  if (typeof child !== 'object') return node.nodeType === 3;
  return node.drawn?.tag === child.tag && node.drawn.key === child.key;
}

function createNode(child) {
  if (typeof child !== 'object') return document.createTextNode(child);
  const { xmlns } = child.props;
  return xmlns ? document.createElementNS(xmlns, child.tag) : document.createElement(child.tag);
}

function update(node, child) {
  if (typeof child !== 'object') {
    if (node.data !== String(child)) node.data = child;
    return;
  }
  const before = node.drawn;
  if (before === child) return;
  node.drawn = child;
  for (const name in before?.props) {
    if (!(name in child.props)) set(node, name, null);
  }
  for (const name in child.props) {
    if (before?.props[name] !== child.props[name]) set(node, name, child.props[name]);
  }
  draw(node, child.children);
}

function set(node, name, value) {
  if (name.startsWith('on')) node[name] = value;
  else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? '' : value);
}
