// The components that all pages share.

import { now, path } from "./api.js";
import { h, redraw } from "./dom.js";
import { UNKNOWN, dateTime, duration, number, seconds, sentence } from "./format.js";

const ROWS_PER_PAGE = 50;

/** Messages put commands between backticks. */
export const message = text =>
  sentence(text)
    .split("`")
    .map((part, index) => (index % 2 ? h("code", part) : part));

const ICONS = {
  good: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18ZM8 12.3l2.8 2.7L16 9.5",
  warn: "M12 4 2.8 19.5h18.4L12 4ZM12 10v4.5M12 17v.1",
  bad: "M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3L8.3 3ZM9 9l6 6M15 9l-6 6",
  idle: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18ZM9.5 9.5a2.5 2.5 0 1 1 3.5 2.3c-.7.4-1 .9-1 1.7M12 16.5v.1",
  overview: "M3 12h4l3-7 4 14 3-7h4",
  hosts: "M4 4h16v6H4zM4 14h16v6H4zM7.5 7h.1M7.5 17h.1",
  volumes: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  files: "M3 5h6l2 3h10v11H3z",
  space: "M12 3a9 9 0 1 0 9 9h-9V3ZM15.5 3.7a9 9 0 0 1 4.8 4.8h-4.8V3.7Z",
  shares: "M5 3h5l1.5 2H19v9H5zM12 14v5M4 19h16",
  iscsi: "M9 3v5M15 3v5M6 8h12v4a6 6 0 0 1-12 0V8ZM12 18v3",
  ha: "M12 3 4.5 6v6c0 4.5 3 7.5 7.5 9 4.5-1.5 7.5-4.5 7.5-9V6L12 3Z",
  jobs: "M20 11a8 8 0 0 0-14.5-3.5M5 4v4h4M4 13a8 8 0 0 0 14.5 3.5M19 20v-4h-4",
  backups: "M3 5h18v4H3zM5 9v10h14V9M10 13h4",
  mirrors: "M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4",
  settings: "M4 7h9M17 7h3M4 17h3M11 17h9M15 5a2 2 0 1 0 0 4 2 2 0 0 0 0-4ZM9 15a2 2 0 1 0 0 4 2 2 0 0 0 0-4Z",
  snapshot: "M4 8h4l1.5-3h5L16 8h4v11H4zM12 10a3 3 0 1 0 0 6 3 3 0 0 0 0-6Z",
  info: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18ZM12 11v5M12 8v.1",
  events: "M8 6h12M8 12h12M8 18h12M4 6h.1M4 12h.1M4 18h.1",
};

export const icon = name => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));

/** A tone is `good`, `warn`, `bad`, `info` or `idle`. It always comes with words. */
export const badge = (tone, text) => h(`span.badge.${tone}`, text);
/** `known` maps a state to its tone and name. A newer server may send other states. */
export const stateBadge = (known, state) => badge(...(known[state] ?? ["idle", sentence(state)]));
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

export function progress(label, done, total) {
  const share = total ? Math.min(done / total, 1) : null;
  const attributes = { role: "progressbar", "aria-label": label, "aria-valuenow": share !== null && Math.floor(100 * share) };
  return h(share === null ? "div.waiting" : "div", attributes, bar([["info", share ?? 0.3]]));
}

export const card = (title, extra, ...body) => h("section.card", h("header", h("h2", title), h("div.tools", extra)), body);

/** Gives an element an identity across updates. */
export const keyed = (id, element) => Object.assign(element, { id: encodeURIComponent(id) });

/** `pairs` are a name and a value. Those without a value are left out. */
export const facts = pairs =>
  h(
    "dl",
    pairs.filter(([, value]) => value).map(([name, value]) => h("div", h("dt", name), h("dd", value))),
  );

/** How long ago or ahead a time is, with the exact time as its tooltip. */
export function relative(time) {
  const age = now() - seconds(time);
  const text = Math.abs(age) < 10 ? "just now" : age > 0 ? `${duration(age)} ago` : `in ${duration(-age)}`;
  return h("span", { title: dateTime(time) }, text);
}

export const volumeLink = name => h("a", { href: path`#/volumes/${name.split("@")[0]}` }, name);

/** `links` are pairs of an address and its text. */
export const tabs = (label, current, links) =>
  h(
    "nav.tabs",
    { id: "tabs", "aria-label": label },
    links.map(([href, text]) => h("a", { href, "aria-current": href === current && "page" }, text)),
  );

/** Holds the buttons that are used less often. */
export function menu(subject, ...items) {
  const shown = items.flat().filter(Boolean);
  return shown.length > 0 && h("details.menu", h("summary", { "aria-label": `More: ${subject}` }, "More"), h("div", shown));
}

function closeMenus({ type, key, target }) {
  for (const open of document.querySelectorAll(".menu[open]")) {
    const isDone = key === "Escape" || (type === "click" && target.closest("button"));
    if (open.contains(target) && isDone) open.firstChild.focus();
    if (!open.contains(target) || isDone) open.open = false;
  }
}
["click", "keydown", "focusin"].forEach(type => addEventListener(type, closeMenus, true));

/** Lines to copy. Browsers offer the clipboard only over TLS and on loopback, so otherwise the button selects them. */
export function copyable(label, text) {
  const copy = async ({ currentTarget: own }) => {
    getSelection().selectAllChildren(own.closest(".copyable").lastChild);
    const isCopied = await navigator.clipboard?.writeText(text).then(
      () => true,
      () => false,
    );
    own.textContent = isCopied ? "Copied" : "Selected";
  };
  const lines = text.split("\n").map(line => h("span", line));
  return h("div.copyable", h("div", h("small", label), button("Copy", label, copy, ".quiet")), h("code", { tabindex: 0 }, lines));
}

/** The page that each long list shows, by the list's name. */
const pages = new Map();
addEventListener("hashchange", () => pages.clear());

/** Returns the items on the current page of a list, and the buttons that turn the page. */
export function paged(name, items, size = ROWS_PER_PAGE) {
  const last = Math.max(Math.ceil(items.length / size) - 1, 0);
  const page = Math.min(pages.get(name) ?? 0, last);
  const turn = (text, to) => {
    const onclick = () => pages.set(name, to) && redraw();
    return h("button", { type: "button", "aria-label": `${text}: ${name}`, disabled: to < 0 || to > last, onclick }, text);
  };
  const shown = items.slice(page * size, (page + 1) * size);
  const range = `${number(page * size + 1)} to ${number(page * size + shown.length)} of ${number(items.length)}`;
  return [shown, last > 0 && h("div.pager", note(range), turn("Previous", page - 1), turn("Next", page + 1))];
}

/** Shows a list from its start, after its filter or its order has changed. */
export function restartLists() {
  pages.clear();
  redraw();
}

/** A column is a title, a function from a row to its cell, an optional class, and optionally the content of its header.
 * `name` is unique on the page. */
export function table(name, columns, rows, whenEmpty, size) {
  if (!rows.length) return empty(whenEmpty);
  const head = columns.map(([title, , style = "", header]) =>
    h(`th${style}`, { scope: "col" }, header ?? (title || h("span.hidden", "Actions"))),
  );
  const cell = (row, [title, value, style = ""]) => {
    const content = value(row);
    return h(`td${style}${content === UNKNOWN ? ".unknown" : ""}`, { "data-label": title }, h("div", content));
  };
  const draw = row => {
    const [element, key] = [
      h(
        "tr",
        columns.map(column => cell(row, column)),
      ),
      row.id ?? row.name,
    ];
    return key == null ? element : keyed(`${name}-${key}`, element);
  };
  const [shown, pager] = paged(name, rows, size);
  return [h("table", { "aria-label": name }, h("thead", h("tr", head)), h("tbody", shown.map(draw))), pager];
}

/** A form control whose value lives in `state[key]`. With `choices`, pairs of a value and its text, it is a menu. */
export function filter(label, state, key, choices) {
  const oninput = event => {
    state[key] = event.target.value;
    restartLists();
  };
  const attributes = { id: `filter-${key}`, "aria-label": label, oninput };
  if (!choices) return h("input", { ...attributes, type: "search", placeholder: label, value: state[key] });
  return h(
    "select",
    attributes,
    choices.map(([value, text]) => h("option", { value, selected: value === state[key] }, text)),
  );
}
