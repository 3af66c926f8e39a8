// Views describe elements with `h`, and `redraw` changes the document where it differs.
//
// A string always becomes a text node, so text of users cannot become markup. Elements that stay
// keep their focus, selection and scroll position, so a live view does not flicker.

const PROPERTIES = new Set(["value", "checked"]);
const drawn = new WeakMap();
let draw;
let isDue = false;

class Description {
  constructor(tag, attributes, children) {
    Object.assign(this, { tag, attributes, children });
  }
}

/** h("a.button", {href}, "text", …). The attribute `key` identifies an element among siblings. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  const names = [...classes, attributes.class].filter(Boolean).join(" ");
  return new Description(tag || "div", { ...attributes, class: names || null }, children);
}

export function mount(root, render) {
  draw = () => patchChildren(root, render());
  redraw();
}

/** Draws again soon. Event handlers need not call it. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  queueMicrotask(() => {
    isDue = false;
    draw();
  });
}

/** Children by key, or else by their place in nested lists: an absent child moves no other. */
function identified(children, path = "", found = new Map()) {
  children.forEach((child, index) => {
    const place = `${path}/${child?.attributes?.key ?? index}`;
    if (Array.isArray(child)) identified(child, place, found);
    else if (child instanceof Description) found.set(`${place} ${child.tag}`, child);
    else if (child || child === 0) found.set(place, String(child));
  });
  return found;
}

function patchChildren(parent, children) {
  const wanted = identified(children);
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const id = drawn.get(node)?.id;
    if (wanted.has(id)) kept.set(id, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [id, child] of wanted) {
    const node = kept.get(id) ?? (child.tag ? document.createElement(child.tag) : new Text());
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    if (child.tag) patchElement(node, child);
    else if (node.data !== child) node.data = child;
    drawn.set(node, { id, attributes: child.attributes });
  }
}

function patchElement(element, { tag, attributes, children }) {
  const before = drawn.get(element)?.attributes;
  patchChildren(element, children);
  for (const name in { ...before, ...attributes }) {
    const present = PROPERTIES.has(name) && before ? element[name] : before?.[name];
    if (name !== "key" && attributes[name] !== present) assign(element, name, attributes[name]);
  }
  if (tag === "dialog" && !before) element.showModal();
  if (attributes.autofocus && !before && !element.closest("dialog")) element.focus();
}

function assign(element, name, value) {
  if (name.startsWith("on")) element[name] = value && ((event) => handle(value, event));
  else if (name === "style") Object.assign(element.style, value);
  else if (PROPERTIES.has(name)) element[name] = value ?? "";
  else if (value == null || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : value);
}

async function handle(handler, event) {
  if (event.type === "submit") event.preventDefault();
  redraw();
  await handler(event);
  redraw();
}
