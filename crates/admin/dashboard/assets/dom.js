// Builds and updates elements. Text only ever becomes text nodes.

const SVG_TAGS = new Set(["svg", "path", "rect", "line", "circle"]);
const HANDLERS = ["onclick", "oninput", "onsubmit", "onpointermove", "onpointerleave"];
const UNSAFE = /[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;

/** Shows control characters as the command line does, so that a name cannot reorder the text around it. */
const visible = text => String(text).replace(UNSAFE, c => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Builds an element from `tag.class.class`, optional attributes, and children. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [name, value] of Object.entries(children[0]?.constructor === Object ? children.shift() : {})) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (value != null && value !== false) element.setAttribute(name, value === true ? "" : value);
  }
  const shown = children.flat(Infinity).filter(child => child != null && child !== false && child !== "");
  element.append(...shown.map(child => (child instanceof Node ? child : visible(child))));
  return element;
}

/** Updates the children of `current` in place, which keeps the focus, the selection and what is being typed.
 * An element with an id only ever stands for the same thing, so a focused button cannot come to act on another row. */
export function update(current, wanted) {
  const children = [...wanted.childNodes];
  const named = new Map([...current.children].filter(child => child.id).map(child => [child.id, child]));
  children.forEach((next, index) => {
    const here = current.childNodes[index] ?? null;
    const old = next.id ? named.get(next.id) : !here?.id && here;
    named.delete(next.id);
    if (old?.nodeName !== next.nodeName) return current.insertBefore(next, here);
    // Moving an element takes its focus, so the others move instead.
    while (current.childNodes[index] !== old) {
      if (old.contains(document.activeElement)) old.after(old.previousSibling);
      else here.before(old);
    }
    if (old.nodeType === Node.TEXT_NODE) return old.data === next.data || (old.data = next.data);
    const isStale = name => !next.hasAttribute(name) && name !== "open";
    old
      .getAttributeNames()
      .filter(isStale)
      .forEach(name => old.removeAttribute(name));
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    HANDLERS.forEach(name => (old[name] = next[name]));
    if (old.type === "checkbox") old.checked = next.checked;
    update(old, next);
  });
  while (current.childNodes.length > children.length) current.lastChild.remove();
}

export const redraw = () => dispatchEvent(new Event("redraw"));
/** Reads everything on the page again, after a change. */
export const reload = () => dispatchEvent(new Event("reload"));
