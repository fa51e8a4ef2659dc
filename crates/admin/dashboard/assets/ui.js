// Elements, formats and the components that all pages share. Text only ever becomes text nodes.

const SVG_TAGS = new Set(["svg", "path", "rect", "line", "circle"]);
const HANDLERS = ["onclick", "oninput", "onsubmit", "onpointermove", "onpointerleave"];
const UNSAFE = /[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
const ROWS_MAX = 300;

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

/** Updates the children of `current` in place, which keeps the focus, the selection and what is being typed. */
export function update(current, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((next, index) => {
    const old = current.childNodes[index];
    if (!old) return current.append(next);
    if (old.nodeName !== next.nodeName || old.id !== next.id) return old.replaceWith(next);
    if (old.nodeType === Node.TEXT_NODE) return old.data === next.data || (old.data = next.data);
    const isStale = name => !next.hasAttribute(name) && name !== "open";
    old.getAttributeNames().filter(isStale).forEach(name => old.removeAttribute(name));
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    HANDLERS.forEach(name => (old[name] = next[name]));
    update(old, next);
  });
  while (current.childNodes.length > children.length) current.lastChild.remove();
}

export const redraw = () => dispatchEvent(new Event("redraw"));
export const reload = () => dispatchEvent(new Event("reload"));

export const UNKNOWN = "–";
export const number = n => Math.round(n).toLocaleString("en");
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);
/** Capitalises an ordinary first word, but not a name such as `iSCSI`, `vm1` or `db:`. */
export const sentence = text => text.replace(/^[a-z](?=[a-z-]*(?:[ ,.]|$))/, letter => letter.toUpperCase());
export const short = n => String(Number(n.toFixed(n >= 100 ? 0 : n >= 10 ? 1 : 2)));

export function bytes(n) {
  const power = Math.min(Math.max(Math.floor(Math.log2(Math.abs(n)) / 10), 0), 6);
  return `${short(n / 1024 ** power)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const latency = seconds => (seconds >= 1 ? `${short(seconds)}\u00a0s` : `${short(seconds * 1000)}\u00a0ms`);

export function duration(seconds) {
  const [size, unit] = [[86_400, "day"], [3600, "hour"], [60, "minute"]].find(([size]) => seconds >= 1.5 * size) ?? [1, "second"];
  return count(Math.round(seconds / size), unit);
}

/** In UTC, like the command line and the logs. */
export const utc = seconds => new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ");

/** The figures of a `load` object. The latency is null without operations. */
export function rates(load) {
  const seconds = Math.max(load.seconds, 1);
  const operations = load.reads + load.writes + load.flushes;
  return {
    iops: (load.reads + load.writes) / seconds,
    throughput: (load.read_bytes + load.write_bytes) / seconds,
    latency: operations ? load.total_latency_us / operations / 1e6 : null,
  };
}

/** Messages put commands between backticks. */
export const message = text => sentence(text).split("`").map((part, index) => (index % 2 ? h("code", part) : part));

const ICONS = {
  good: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18ZM8 12.3l2.8 2.7L16 9.5",
  warn: "M12 4 2.8 19.5h18.4L12 4ZM12 10v4.5M12 17v.1",
  bad: "M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3L8.3 3ZM9 9l6 6M15 9l-6 6",
  idle: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18ZM9.5 9.5a2.5 2.5 0 1 1 3.5 2.3c-.7.4-1 .9-1 1.7M12 16.5v.1",
  overview: "M3 12h4l3-7 4 14 3-7h4",
  hosts: "M4 4h16v6H4zM4 14h16v6H4zM7.5 7h.1M7.5 17h.1",
  volumes: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  iscsi: "M9 3v5M15 3v5M6 8h12v4a6 6 0 0 1-12 0V8ZM12 18v3",
  ha: "M12 3 4.5 6v6c0 4.5 3 7.5 7.5 9 4.5-1.5 7.5-4.5 7.5-9V6L12 3Z",
  jobs: "M20 11a8 8 0 0 0-14.5-3.5M5 4v4h4M4 13a8 8 0 0 0 14.5 3.5M19 20v-4h-4",
  events: "M8 6h12M8 12h12M8 18h12M4 6h.1M4 12h.1M4 18h.1",
};

export const icon = name => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));

/** A tone is `good`, `warn`, `bad`, `info` or `idle`. It always comes with words. */
export const badge = (tone, text) => h(`span.badge.${tone}`, text);
export const note = text => h("div.note", text);
export const empty = text => h("p.empty", message(text));
export const alert = (tone, text) => h(`div.alert.${tone}`, icon(tone), h("p", message(text)));

/** `subject` tells screen readers which of many equal buttons this is. */
export const button = (text, subject, onclick, style = "") =>
  h(`button${style}`, { type: "button", "aria-label": subject && `${text}: ${subject}`, onclick }, text);

/** `parts` are pairs of a tone and a share of the width. */
export function bar(parts) {
  let start = 0;
  const rectangle = ([tone, share]) => {
    const width = share > 0 ? Math.max(100 * share, 0.8) : 0;
    start += width;
    return h(`rect.${tone}`, { x: `${Math.min(start, 100) - width}%`, width: `${width}%`, height: "100%" });
  };
  return h("svg.bar", { "aria-hidden": "true" }, parts.map(rectangle));
}

export const usageTone = share => (share >= 0.95 ? "bad" : share >= 0.8 ? "warn" : "info");

export const card = (title, extra, ...body) => h("section.card", h("header", h("h2", title), h("div.tools", extra)), body);

/** A column is a title, a function from a row to its cell, and an optional class. */
export function table(columns, rows, whenEmpty) {
  if (!rows.length) return empty(whenEmpty);
  const head = columns.map(([title, , style = ""]) => h(`th${style}`, { scope: "col" }, title || h("span.hidden", "Actions")));
  const cell = (row, [title, value, style = ""]) => {
    const content = value(row);
    return h(`td${style}${content === UNKNOWN ? ".unknown" : ""}`, { "data-label": title }, h("div", content));
  };
  const body = rows.slice(0, ROWS_MAX).map(row => h("tr", columns.map(column => cell(row, column))));
  const rest = rows.length > ROWS_MAX && empty(`Showing the first ${ROWS_MAX} of ${number(rows.length)}.`);
  return [h("table", h("thead", h("tr", head)), h("tbody", body)), rest];
}

/** A form control whose value lives in `state[key]`. With `choices`, pairs of a value and its text, it is a menu. */
export function filter(label, state, key, choices) {
  const oninput = event => {
    state[key] = event.target.value;
    redraw();
  };
  const attributes = { id: `filter-${key}`, "aria-label": label, oninput };
  if (!choices) return h("input", { ...attributes, type: "search", placeholder: label, value: state[key] });
  return h("select", attributes, choices.map(([value, text]) => h("option", { value, selected: value === state[key] }, text)));
}

export const matches = (text, search) => text.toLowerCase().includes(search.trim().toLowerCase());
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;
