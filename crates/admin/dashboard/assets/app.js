// The frame around the pages: navigation, polling, and what is shown when the state is unknown.
//
// A page has a `title`, an optional `load` that fetches what it needs beyond the status, and a `draw`.

import * as api from "./api.js";
import { events, hosts, jobs } from "./cluster.js";
import { logIn, notify } from "./dialogs.js";
import { ha } from "./ha.js";
import { LEVELS, overview } from "./overview.js";
import { iscsi, volumes } from "./storage.js";
import { alert, badge, button, empty, h, icon, update, utc } from "./ui.js";

const PAGES = { overview, hosts, volumes, iscsi, ha, jobs, events };
const POLL_MS = 5000;

/** `status` and `content` are null while unknown, so that old figures never pass for current ones. */
const state = { session: null, status: null, error: null, updated: null, content: null };

function route() {
  const [name, argument] = location.hash.slice(2).split("/");
  const known = Object.hasOwn(PAGES, name) ? name : "overview";
  return { name: known, page: PAGES[known], argument };
}

const isLocked = () => state.session?.login_required && !state.session.user;

/** Returns a function that runs `load` unless an earlier call is still waiting. With `force`, it supersedes that call. */
function poller(load, store) {
  let running = null;
  return async force => {
    if (running && !force) return;
    const { hash } = location;
    const call = (running = load().then(value => ({ value, hash }), error => ({ error, hash })));
    const result = await call;
    if (call !== running) return;
    running = null;
    store(result);
    draw();
  };
}

const pollStatus = poller(
  async () => {
    state.session = await api.get("session");
    return isLocked() ? null : api.get("status");
  },
  ({ value = null, error = null }) => Object.assign(state, { status: value, error }, value && { updated: Date.now() / 1000 }),
);

const pollContent = poller(
  async () => (isLocked() ? null : route().page.load?.(route().argument)),
  result => (state.content = result),
);

function poll(force) {
  pollStatus(force);
  pollContent(force);
}

const loginPrompt = text => h("section.card.prompt", empty(text), button("Log in", null, logIn, ".primary"));

function body({ name, page, argument }) {
  const { status, error, updated } = state;
  // The address changes before its event arrives, so the content may still be that of the previous page.
  const content = state.content?.hash === location.hash ? state.content : null;
  if (error) {
    const since = updated ? ` The last update was at ${utc(updated)} UTC.` : "";
    return alert("idle", `The state of the cluster is unknown. ${error.message}${since}`);
  }
  if (isLocked()) return loginPrompt("This dashboard needs a login.");
  if (!status || (page.load && !content && name !== "overview")) return empty("Loading…");
  if (name === "overview") return page.draw(status, content?.value);
  const problem = status.level === "critical" || status.level === "degraded";
  const [tone, , summary] = LEVELS[status.level];
  const banner = problem && h(`a.alert.${tone}`, { href: "#/overview" }, icon(tone), h("p", `${summary} `, h("u", "See what to do")));
  if (content?.error?.status === 401) return [banner, loginPrompt("This page needs a login, except on the dashboard's own host.")];
  if (content?.error) return [banner, alert("idle", content.error.message)];
  return [banner, page.draw(status, content?.value, argument)];
}

async function logOut() {
  await api.logOut();
  poll(true);
}

function draw() {
  const { session, status, updated } = state;
  const current = route();
  const [tone, level] = LEVELS[status?.level] ?? ["idle", "Unknown"];
  const link = ([name, { title, label = title }]) =>
    h("a", { href: `#/${name}`, "aria-current": name === current.name && "page" }, icon(name), h("span", label));
  const account = session?.user
    ? [h("span.note", `Logged in with the ${session.user}`), button("Log out", null, logOut)]
    : [!isLocked() && h("span.note", "Read-only"), button("Log in", null, logIn)];
  const frame = h(
    "div",
    button("Skip to the content", null, () => document.querySelector("main").focus(), ".skip"),
    h(
      "aside",
      h("div.brand", h("img", { src: "assets/icon.svg", alt: "" }), h("div", h("b", session?.cluster ?? "…"), h("small", "pstorage ", session?.version))),
      h("nav", { "aria-label": "Pages" }, Object.entries(PAGES).map(link)),
      h("div.account", account),
    ),
    h(
      "main",
      { tabindex: -1 },
      h("header", h("h1", current.page.title), badge(tone, level), status && h("span.note", `Updated ${utc(updated).slice(11)} UTC`)),
      h("div.page", { id: `page-${current.name}` }, body(current)),
    ),
  );
  update(document.getElementById("app"), frame);
  document.title = `${level} · ${current.page.title} · ${session?.cluster ?? "pstorage"}`;
}

/** `pstorage dev` prints an address with a token in its fragment, which browsers do not send to servers. */
async function logInFromAddress() {
  const token = location.hash.match(/^#token=(.+)/)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/overview");
  await api.logIn({ token }).catch(error => notify("bad", error.message));
}

async function open() {
  await logInFromAddress();
  state.content = null;
  draw();
  poll(true);
}

addEventListener("redraw", draw);
addEventListener("reload", () => poll(true));
addEventListener("hashchange", () => open().then(() => scrollTo(0, 0)));
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  if (Date.now() / 1000 - state.updated > 30) state.status = null;
  open();
});
// A hidden tab keeps its title up to date, but runs no commands.
setInterval(() => (document.hidden ? pollStatus(false) : poll(false)), POLL_MS);
open();
