// The list of volumes, with its search, its order and the actions on several volumes.

import { get, hasRole, session } from "../api.js";
import { show, use } from "../data.js";
import { h, redraw } from "../dom.js";
import { UNKNOWN, bytes, compareNames, count, latency, matches, number, some } from "../format.js";
import { button, card, filter, note, restartLists, stateBadge, table, tabs, volumeLink } from "../ui.js";
import { parseList } from "../values.js";
import { backUpButton } from "./backup-list.js";
import { scheduleButton, snapshotButton } from "./snapshots.js";
import { createButton, deleteButton, limitButton, uploadButton } from "./volume-actions.js";
import { HEALTH, clientName, lastBackup, stall, usage } from "./volume-cells.js";

const RANKS = Object.keys(HEALTH);

const iopsOf = ({ load }) => (load ? load.reads + load.writes : -1);
const throughputOf = ({ load }) => (load ? load.read_bytes + load.written_bytes : -1);
/** The lowest value comes first, and equal ones are in the order of their names. */
const ORDERS = {
  Health: volume => RANKS.indexOf(volume.health),
  Volume: () => 0,
  Used: volume => -(volume.used ?? -1),
  IOPS: volume => -iopsOf(volume),
  Throughput: volume => -throughputOf(volume),
  Latency: volume => -Math.max(volume.load?.latency ?? -1, volume.load?.stalled ?? -1),
  "Last backup": volume => volume.last_backup ?? 0,
};
const SUBSETS = {
  "All volumes": () => true,
  "Not healthy": volume => volume.health !== "healthy",
  "In use": volume => volume.open_by.length > 0,
  "Not in use": volume => volume.open_by.length === 0,
  "Never backed up": volume => volume.last_backup === null,
  "Backup overdue": volume => volume.backup_overdue,
};

const view = { volume: "", subset: "All volumes", order: "Health", isReversed: false };
/** By id, because another volume may get the name of a selected one. */
const selected = new Set();
addEventListener("hashchange", () => selected.clear());
addEventListener("acted", () => selected.clear());

export const volumeTabs = current =>
  tabs("Volumes", current, [
    ["#/volumes", "Volumes"],
    ["#/deleted", "Deleted"],
  ]);

function owner({ owner, open_by: users }) {
  if (!users.length) return owner ? [owner, note("still attached, not in use")] : h("span.muted", "Not in use");
  return [owner, (owner ? note : String)(some([...new Set(users.map(clientName))], 1))];
}

function relations({ clone_of: base, snapshots, mirror }) {
  const all = [base && `clone of ${base}`, snapshots > 0 && count(snapshots, "snapshot"), mirror && "mirrored"].filter(Boolean);
  return all.length > 0 && note(all.join(" · "));
}

function checkbox(label, volumes) {
  const oninput = ({ target }) => {
    volumes.forEach(({ id }) => (target.checked ? selected.add(id) : selected.delete(id)));
    redraw();
  };
  return h("input", { type: "checkbox", "aria-label": label, checked: volumes.every(({ id }) => selected.has(id)), oninput });
}

function sortable([title, cell, style, header]) {
  if (!ORDERS[title]) return [title, cell, style, header];
  const isCurrent = view.order === title;
  const onclick = () => Object.assign(view, { order: title, isReversed: isCurrent && !view.isReversed }) && restartLists();
  const attributes = { type: "button", "aria-label": `Sort by ${title}`, "aria-pressed": String(isCurrent), onclick };
  return [title, cell, style, h("button.sort", attributes, title, isCurrent && (view.isReversed ? " ↑" : " ↓"))];
}

function selectionBar(chosen) {
  const subject = "selected volumes";
  const clear = () => {
    selected.clear();
    redraw();
  };
  const buttons = [snapshotButton, backUpButton, scheduleButton, limitButton, deleteButton].map(make => make(chosen, subject));
  return h(
    "div.selection",
    { id: "selection" },
    h("b", `${number(chosen.length)} selected`),
    buttons,
    button("Clear", subject, clear, ".quiet"),
  );
}

function volumeList(volumes) {
  const words = parseList(view.volume);
  const isFound = volume => words.every(word => matches([volume.name, volume.owner, ...volume.open_by].join(" "), word));
  const [rank, shown] = [ORDERS[view.order], volumes.filter(SUBSETS[view.subset]).filter(isFound)];
  shown.sort((a, b) => rank(a) - rank(b));
  if (view.isReversed) shown.reverse();
  // A volume that the search hides leaves the selection, so that no action reaches it, now or when it is shown again.
  const chosen = shown.filter(volume => selected.has(volume.id));
  selected.clear();
  for (const volume of chosen) selected.add(volume.id);
  const figure = format => volume => (volume.load && volume.open_by.length ? format(volume) : UNKNOWN);
  const canSelect = !session.user || hasRole("operator");
  const columns = [
    canSelect && ["Select", volume => checkbox(`Select: ${volume.name}`, [volume]), ".select", checkbox("Select all that match", shown)],
    ["Volume", volume => [h("b", volumeLink(volume.name)), relations(volume)], ".name"],
    ["Health", volume => h("span", { title: volume.health_reason }, stateBadge(HEALTH, volume.health)), ".state"],
    ["Owner", owner],
    ["Used", usage, ".usage"],
    ["IOPS", figure(volume => [number(iopsOf(volume)), volume.load.limited && note("limited")]), ".number"],
    ["Throughput", figure(volume => `${bytes(throughputOf(volume))}/s`), ".number.rate"],
    ["Latency", figure(({ load }) => stall(load) || (load.latency === null ? UNKNOWN : latency(load.latency))), ".number"],
    ["Last backup", lastBackup, ".number.backup"],
  ];
  return [
    h(
      "div.volumes",
      table(
        "Volumes",
        columns.filter(Boolean).map(sortable),
        shown,
        volumes.length ? "No volume matches." : "There are no volumes yet. Create one, or upload an image.",
      ),
    ),
    canSelect && chosen.length > 0 && selectionBar(chosen),
  ];
}

const load = async route => (await get(route)).volumes.sort((a, b) => compareNames(a.name, b.name));
const same = name => [name, name];

export const volumesPage = {
  title: "Volumes",
  needsLeader: true,
  needsNoStatus: true,
  draw(status) {
    const result = use("v1/volume-summaries", { load });
    const tools = [
      filter("Find by name or owner", view, "volume"),
      filter("Show", view, "subset", Object.keys(SUBSETS).map(same)),
      h(
        "span.narrow",
        filter(
          "Sort by",
          view,
          "order",
          Object.keys(ORDERS).map(name => [name, `Sort: ${name}`]),
        ),
      ),
      uploadButton(),
      createButton(status),
    ];
    return [
      volumeTabs("#/volumes"),
      card(result.value ? count(result.value.length, "volume") : "Volumes", tools, show(result, volumeList)),
    ];
  },
};
