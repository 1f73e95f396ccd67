// Builds and updates elements. Strings only ever become text nodes and attribute values, so names
// that come from clients cannot inject markup.

const SVG = "http://www.w3.org/2000/svg";
const LIVE_PROPERTIES = new Set(["value", "checked", "selected", "indeterminate"]);
const handlerNames = new WeakMap();
let lastId = 0;

/**
 * Returns an HTML element, as in `h("a.button.primary", { href }, "Open")`.
 *
 * The attributes are optional. `on…` sets a handler, `style` takes an object of CSS properties, and
 * `class` adds to the classes of the selector. Attributes and children that are null, undefined or
 * false are left out; `aria-…` attributes keep false. Arrays of children are flattened.
 */
export function h(selector, ...content) {
  const [tag, ...classes] = selector.split(".");
  return build(document.createElement(tag || "div"), classes, content);
}

/** Returns an SVG element. The arguments are those of `h`. */
export function svg(selector, ...content) {
  const [tag, ...classes] = selector.split(".");
  return build(document.createElementNS(SVG, tag), classes, content);
}

/** Replaces the children of an element, and returns the element. */
export function fill(parent, ...children) {
  parent.replaceChildren(...toNodes(children));
  return parent;
}

/**
 * Makes the children of an element equal to the given ones, but keeps the existing elements where it
 * can, and with them the focus, the selection and the scroll positions.
 *
 * The given elements are only a template. Their handlers must therefore use `event.currentTarget`
 * instead of a reference to them. Elements whose `data-key` differs are never reused for each other.
 */
export function patch(parent, ...children) {
  const [present, wanted] = [[...parent.childNodes], toNodes(children)];
  wanted.forEach((node, index) => {
    if (index >= present.length) parent.append(node);
    else if (present[index] !== node) patchNode(present[index], node);
  });
  present.slice(wanted.length).forEach((node) => node.remove());
  return parent;
}

/** Returns an id that no other element has. */
export function uniqueId() {
  return `id-${++lastId}`;
}

function build(element, classes, content) {
  const hasAttributes = content[0]?.constructor === Object;
  element.append(...toNodes(hasAttributes ? content.slice(1) : content));
  if (classes.length) element.classList.add(...classes);
  for (const [name, value] of Object.entries(hasAttributes ? content[0] : {})) {
    if (value != null) setAttribute(element, name, value);
  }
  return element;
}

function setAttribute(element, name, value) {
  if (name.startsWith("aria-")) {
    element.setAttribute(name, value);
  } else if (LIVE_PROPERTIES.has(name)) {
    element[name] = value;
  } else if (value === false) {
    return;
  } else if (name.startsWith("on")) {
    element[name] = (event) => void value(event); // a result of false would cancel the event
    handlerNames.set(element, [...(handlerNames.get(element) ?? []), name]);
  } else if (name === "style") {
    for (const entry of Object.entries(value)) element.style.setProperty(...entry);
  } else if (name === "class") {
    element.classList.add(...value.split(" ").filter(Boolean));
  } else {
    element.setAttribute(name, value === true ? "" : value);
  }
}

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => child != null && child !== false && child !== "")
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

function patchNode(node, model) {
  if (node.nodeName !== model.nodeName || node.dataset?.key !== model.dataset?.key) {
    node.replaceWith(model);
  } else if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== model.data) node.data = model.data;
  } else if (!isInUse(node)) {
    copyAttributes(model, node);
    patch(node, [...model.childNodes]);
  }
}

// A button that is at work, or whose menu is open, keeps its state until that is over.
function isInUse(element) {
  return element.matches("button[aria-busy=true], button[aria-expanded=true]");
}

function copyAttributes(model, element) {
  for (const name of element.getAttributeNames()) {
    if (!model.hasAttribute(name) && name !== "open") element.removeAttribute(name);
  }
  for (const { name, value } of model.attributes) {
    if (element.getAttribute(name) === value) continue;
    if (name === "style")
      element.style.cssText = value; // the CSP forbids setting the attribute
    else element.setAttribute(name, value);
  }
  for (const name of handlerNames.get(element) ?? []) element[name] = null;
  for (const name of handlerNames.get(model) ?? []) element[name] = model[name];
  handlerNames.set(element, handlerNames.get(model));
}
