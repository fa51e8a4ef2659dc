// The frame around the pages: navigation, polling, and what is shown when the state is unknown.
//
// A page has a `title` and a `draw`, which gets the status and the rest of the address. It asks `data.js` for anything else.

import { get, now, refreshSession, session, startSession } from "./api.js";
import { batchCard } from "./batches.js";
import { dropAll, dropUnused, othersAnswered, refreshAll, show, use } from "./data.js";
import { notify } from "./dialogs.js";
import { h, redraw, update } from "./dom.js";
import { dateTime, sentence, showsLocalTime, toggleZone } from "./format.js";
import { logIn, loginPrompt } from "./login.js";
import { operationCards, pollOperations } from "./operations.js";
import { backupTargetPage } from "./pages/backup-list.js";
import { backupsPage } from "./pages/backups.js";
import { deletedPage } from "./pages/deleted.js";
import { eventsPage } from "./pages/events.js";
import { filesPage } from "./pages/files.js";
import { haPage } from "./pages/ha.js";
import { hostsPage } from "./pages/hosts.js";
import { iscsiPage } from "./pages/iscsi.js";
import { jobsPage } from "./pages/jobs.js";
import { mirrorsPage } from "./pages/mirrors.js";
import { LEVELS, overviewPage } from "./pages/overview.js";
import { scopedView } from "./pages/scoped.js";
import { settingsPage } from "./pages/settings.js";
import { sharesPage } from "./pages/shares.js";
import { spacePage } from "./pages/space.js";
import { volumePage } from "./pages/volume.js";
import { volumesPage } from "./pages/volumes.js";
import { askOtherTabs, logOut } from "./tabs.js";
import { alert, badge, button, empty, icon, note } from "./ui.js";

const NAVIGATION = {
  overview: overviewPage,
  volumes: volumesPage,
  files: filesPage,
  space: spacePage,
  hosts: hostsPage,
  backups: backupsPage,
  mirrors: mirrorsPage,
  iscsi: iscsiPage,
  shares: sharesPage,
  ha: haPage,
  jobs: jobsPage,
  events: eventsPage,
  settings: settingsPage,
};
const PAGES = { ...NAVIGATION, deleted: deletedPage };
/** The pages of one volume or target, which its name is the title of. */
const ITEM_PAGES = { volumes: volumePage, backups: backupTargetPage };
/** What the banner says for these warnings, of which the first one wins. */
const LACK_OF_SPACE = {
  full: "The cluster is full, so no new data can be written.",
  "metadata-full": "The space for metadata is full.",
  "cs-full": "Disks are full, and refuse writes.",
};
const POLL_MS = 5000;
const STATUS_DELAY_MAX_MS = 1500;
/** A tab that was hidden for longer shows nothing until it has new figures. */
const HIDDEN_MAX_MS = 30_000;

let updated = null;
let hiddenSince = 0;

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function route() {
  const [first, argument] = location.hash.slice(2).split("/").map(decode);
  const name = Object.hasOwn(PAGES, first) ? first : "overview";
  const page = (argument && ITEM_PAGES[name]) || PAGES[name];
  return { name, section: page.section ?? name, page, argument, title: page.title ?? argument };
}

const isLocked = () => session.login_required && !session.user;

async function loadStatus() {
  await refreshSession();
  redraw();
  if (isLocked()) return null;
  // The status reads all volumes too, and would halve the speed of a page that does not wait for it.
  if (route().page.needsNoStatus)
    await Promise.race([othersAnswered("status"), new Promise(resolve => setTimeout(resolve, STATUS_DELAY_MAX_MS))]);
  const status = await get("v1/status");
  updated = now();
  return status;
}

function body({ section, page, argument }, { value: status, error }) {
  if (session.has_scope && (error?.status === 403 || section === "volumes")) return scopedView();
  if (error) {
    const since = updated ? ` The last update was at ${dateTime(updated)}.` : "";
    return alert("idle", `The state of the cluster is unknown. ${sentence(error.message)}${since}`);
  }
  if (isLocked()) return h("div.card", loginPrompt("This dashboard needs a login."));
  if (!session.cluster || (!status && !page.needsNoStatus)) return show({});
  if (page.needsLeader && status?.quorum === false) return h("div.card", empty("This is unknown while the cluster has no leader."));
  if (page.needsLogin && !session.user) return h("div.card", loginPrompt("This page needs a login."));
  return page.draw(status, argument);
}

function banner(status) {
  if (status?.level !== "critical" && status?.level !== "degraded") return null;
  const [tone, , general] = LEVELS[status.level];
  const [, summary = general] = Object.entries(LACK_OF_SPACE).find(([code]) => status.warnings.some(own => own.code === code)) ?? [];
  return h(`a.alert.${tone}`, { href: "#/overview" }, icon(tone), h("p", `${summary} `, h("u", "See what to do")));
}

function zoneButton() {
  const toggle = () => {
    toggleZone();
    redraw();
  };
  return button(showsLocalTime() ? "Show UTC" : "Show local time", null, toggle, ".quiet");
}

function account() {
  if (!session.user) return [!isLocked() && h("span.note", "Read-only"), button("Log in", null, logIn)];
  const name = session.user_name ? h("a", { href: "#/settings/users" }, session.user_name) : sentence(session.user);
  return [h("div.who", h("b", name), note(sentence(session.role ?? ""))), button("Log out", null, logOut)];
}

function draw() {
  const [current, result] = [route(), use("status", { load: loadStatus })];
  const status = result.value;
  const [tone, level] = LEVELS[status?.level] ?? ["idle", "Unknown"];
  const link = ([name, { title, label = title }]) =>
    h("a", { href: `#/${name}`, "aria-current": name === current.section && "page" }, icon(name), h("span", label));
  const parent = !current.page.title && [h("a", { href: `#/${current.name}` }, PAGES[current.name].title), h("span.slash", " / ")];
  const frame = h(
    "div",
    h(
      "aside",
      button("Skip to the content", null, () => document.querySelector("main").focus(), ".skip"),
      h(
        "div.brand",
        h("img", { src: "assets/icon.svg", alt: "" }),
        h("div", h("b", session.cluster ?? "…"), h("small", "pstorage ", session.version)),
      ),
      h("nav", { "aria-label": "Pages" }, Object.entries(NAVIGATION).map(link)),
      h("div.account", account()),
    ),
    h(
      "main",
      { tabindex: -1 },
      h(
        "header",
        h("h1", parent, current.title),
        h("div.tools", status && note(`Updated ${dateTime(updated).slice(11)}`), zoneButton(), badge(tone, `Cluster: ${level}`)),
      ),
      h("div.page.above", current.name !== "overview" && banner(status), batchCard(), operationCards()),
      h("div.page", { id: `page-${current.name}` }, body(current, result)),
    ),
  );
  update(document.getElementById("app"), frame);
  dropUnused();
  document.title = `${level} · ${current.title} · ${session.cluster ?? "pstorage"}`;
}

/** `pstorage dev` prints an address with a token in its fragment, which browsers do not send to servers. */
async function logInFromAddress() {
  const token = location.hash.match(/^#token=(.+)/)?.[1];
  if (!token) return;
  history.replaceState(null, "", "#/overview");
  await startSession({ token }).catch(error => notify("bad", error.message));
  poll(true);
}

function poll(force) {
  // A hidden tab keeps only its title up to date.
  refreshAll(force, document.hidden ? "status" : null);
  if (!document.hidden) pollOperations();
  draw();
}

addEventListener("redraw", draw);
addEventListener("reload", () => poll(true));
addEventListener("hashchange", async () => {
  await logInFromAddress();
  draw();
  // Otherwise the keyboard would start again at the top when the link has left with its page.
  if (document.activeElement === document.body) document.querySelector("main").focus();
  scrollTo(0, 0);
});
addEventListener("keydown", event => {
  const search = document.querySelector("main [type=search]");
  if (event.key !== "/" || !search || event.target.closest("dialog, [type=search]")) return;
  event.preventDefault();
  search.focus();
});
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return (hiddenSince = Date.now());
  if (Date.now() - hiddenSince > HIDDEN_MAX_MS) dropAll();
  poll(true);
});
setInterval(() => poll(false), POLL_MS);
await logInFromAddress();
askOtherTabs();
poll(false);
