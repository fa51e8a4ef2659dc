// A volume's snapshots and clones as a tree, its schedules, and the actions on them.

import { operatorButton } from "../actions.js";
import { get, now, path } from "../api.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { bytes, compareNames, count, dateTime, namesOf, utc } from "../format.js";
import { badge, card, icon, menu, note, paged, stateBadge, volumeLink } from "../ui.js";
import { every, intervalField, parseInterval, parseList } from "../values.js";
import { downloadButton } from "./downloads.js";
import { describe, inGroups, instants } from "./volume-actions.js";
import { HEALTH } from "./volume-cells.js";

const SNAPSHOTS_PER_PAGE = 8;
const CLONES_PER_PAGE = 8;
/** The snapshots from which the next backup or transfer takes the changes. */
const INTERNAL = /^pstorage-(backup|mirror)\./;

export const snapshotButton = (volumes, subject) =>
  operatorButton("Snapshot", subject, () => ({
    title: `Take a snapshot of ${describe(volumes)}`,
    text: `A snapshot holds what a power failure at this instant would leave. ${instants(volumes)}`,
    fields: [{ name: "name", label: "Name of the snapshot", value: utc(now()).replace(" ", "-").replaceAll(":", "") }],
    verb: "Take snapshot",
    each: inGroups(namesOf(volumes)),
    request: ({ name }, group) =>
      group.length > 1
        ? ["POST", "snapshot-groups", { snapshots: group.map(volume => `${volume}@${name}`) }]
        : ["POST", path`volumes/${group[0]}/snapshots`, { name }],
    command: ({ name }, group) => ["volume snapshot", group.map(volume => `${volume}@${name}`)],
    done: (_, { name }) => `Took snapshot ${name} of ${describe(volumes)}.`,
  }));

/** A new schedule replaces the one with the same interval, and may keep fewer of its snapshots. */
async function replacement(volumes) {
  const confirm = describe(volumes);
  if (volumes.length > 1) {
    const text =
      "Where a volume has a schedule with this interval, it is replaced. Its snapshots that the new one does not keep are deleted.";
    return { confirm, loses: () => volumes.some(volume => volume.snapshots > 0) && text };
  }
  const { schedules } = await get(path`v2/volumes/${confirm}/snapshot-policy`);
  const loses = ({ interval }) => {
    const old = schedules.find(schedule => schedule.interval === parseInterval(interval));
    return old && `This replaces the schedule that keeps ${old.retention}. Its snapshots that the new one does not keep are deleted.`;
  };
  return { confirm, loses };
}

export const scheduleButton = (volumes, subject) =>
  operatorButton("Schedule snapshots", subject, async () => ({
    ...(await replacement(volumes)),
    title: `Schedule snapshots of ${describe(volumes)}`,
    text: "A volume can have one schedule for each interval.",
    fields: [
      intervalField(["15m", "1h", "6h", "1w"], "1d"),
      { name: "keep", label: "Keep", value: "7", hint: "A number of snapshots, or a policy such as 24h,14d,12mo." },
    ],
    verb: "Schedule",
    each: namesOf(volumes),
    request: ({ interval, keep }, name) => [
      "PUT",
      path`volumes/${name}/schedules/${parseInterval(interval)}`,
      /^\d+$/.test(keep) ? { keep: Number(keep) } : { retention: parseList(keep).join() },
    ],
    command: ({ interval, keep }, name) => ["volume schedule", name, "--every", interval, "--keep", parseList(keep).join()],
    done: `Scheduled snapshots of ${describe(volumes)}.`,
  }));

function scheduleLine(volume, { every: interval, retention }) {
  const end = () => ({
    title: `End a schedule of ${volume}`,
    text: "Its snapshots stay until you delete them.",
    verb: "End schedule",
    request: () => ["DELETE", path`volumes/${volume}/schedules/${parseInterval(interval)}`],
    command: () => ["volume schedule", volume, "--every", interval, "--remove"],
    done: "The schedule has ended.",
  });
  return h(
    "div.schedule",
    icon("jobs"),
    `${every(parseInterval(interval))}, keeping ${retention}`,
    operatorButton("End schedule", interval, end, ".quiet"),
  );
}

function snapshotButtons(origin, snapshot) {
  const { name: volume, id, owner } = origin;
  const { name, uuid, damaged } = snapshot;
  const [full, route] = [`${volume}@${name}`, path`volumes/${volume}/snapshots/${name}`];
  // The names may refer to other objects by the time the user confirms.
  const identity = path`?id=${id}&uuid=${uuid}`;
  const clone = () => ({
    title: `Clone ${full}`,
    text: "The clone is a new volume. It is ready at once, and takes space only for what is written to it.",
    fields: [{ name: "name", label: "Name of the new volume" }],
    verb: "Clone",
    request: values => ["POST", `${route}/clones`, values],
    command: values => ["volume clone", full, values.name],
    done: made => `Created volume ${made.name} from ${full}.`,
  });
  const rollBack = () => ({
    title: `Roll ${volume} back to ${name}`,
    text: "Stop the guest first. All snapshots stay, so take one now if you may want the present content again.",
    loses: `This cannot be undone.${damaged ? " This snapshot is damaged, so the volume will be too." : ""}`,
    confirm: volume,
    advise: ({ kind }) => kind === "in-use" && owner && `The button "Detach" at the top of this page takes the volume from ${owner}.`,
    verb: "Roll back",
    request: () => ["POST", `${route}/rollback${identity}`],
    command: () => ["volume rollback", full],
  });
  const remove = () => ({
    title: `Delete snapshot ${full}`,
    loses: "Its content is lost for good. The volume and its clones keep theirs.",
    confirm: name,
    verb: "Delete",
    request: () => ["DELETE", route + identity],
    command: () => ["volume delete", full],
    done: `Deleted snapshot ${full}.`,
  });
  return [
    operatorButton("Clone", full, clone),
    operatorButton("Roll back", full, rollBack),
    menu(full, downloadButton(origin, snapshot), operatorButton("Delete", full, remove, ".destroy")),
  ];
}

const node = (kind, label, detail, buttons) => h("div.node", icon(kind), h("div", label, note(detail)), h("div.tools", buttons));

function branch(name, items, size, draw) {
  const [shown, pager] = paged(name, items, size);
  return items.length > 0 && h("ul", shown.map(draw), pager && h("li", pager));
}

/** `family` has the summaries of the volume's direct and indirect clones. */
function tree(volume, { snapshots, retained }, family) {
  const [byName, byBase] = [new Map(family.map(own => [own.name, own])), Map.groupBy(family, own => own.clone_of?.split("@")[0])];
  // A new volume can have the name of its deleted base, so the names alone may form a loop.
  const seen = new Set([volume.name]);
  const clones = (name, names) =>
    branch(`clones of ${name}`, names.filter(own => !seen.has(own)).sort(compareNames), CLONES_PER_PAGE, clone);
  const clone = name => {
    const summary = byName.get(name);
    seen.add(name);
    if (!summary) return h("li", node("volumes", name, "clone"));
    const ownSnapshots = [...Map.groupBy(byBase.get(name) ?? [], own => own.clone_of)];
    const snapshot = ([full, all]) => h("li", node("snapshot", full.split("@")[1]), clones(full, namesOf(all)));
    const label = [volumeLink(name), summary.health !== "healthy" && [" ", stateBadge(HEALTH, summary.health)]];
    return h(
      "li",
      node("volumes", label, summary.open_by.length ? "clone, in use" : "clone"),
      branch(`snapshots of ${name}`, ownSnapshots, SNAPSHOTS_PER_PAGE, snapshot),
    );
  };
  const snapshot = own => {
    const isDeleted = retained.includes(own);
    const marks = [
      own.in_use && badge("info", "Open"),
      own.damaged && badge("bad", "Damaged"),
      isDeleted && badge("idle", "Deleted, kept for its clones"),
    ];
    const detail = [dateTime(own.created), own.used !== null && `uses ${bytes(own.used)}`, own.schedule && "scheduled"]
      .filter(Boolean)
      .join(" · ");
    const keeper = own.name.match(INTERNAL)?.[1];
    const label = keeper
      ? h("span.muted", { title: own.name }, keeper === "backup" ? "Kept for the next backup" : "Kept for the mirror")
      : h("b", own.name);
    const buttons = !isDeleted && !keeper && snapshotButtons(volume, own);
    return h(
      "li",
      { id: `snapshot-${own.uuid}` },
      node("snapshot", [label, marks.map(mark => mark && [" ", mark])], detail, buttons),
      clones(own.name, own.clones),
    );
  };
  const root = node("volumes", h("b", volume.name), volume.snapshots ? count(volume.snapshots, "snapshot") : "no snapshots");
  const own = h("li", root, branch("snapshots", [...snapshots.toReversed(), ...retained], SNAPSHOTS_PER_PAGE, snapshot));
  const base =
    volume.clone_of &&
    node(
      "snapshot",
      !volume.base_deleted && /^\S+@\S+$/.test(volume.clone_of) ? volumeLink(volume.clone_of) : volume.clone_of,
      "the snapshot from which it was cloned",
    );
  return h("ul.tree", base ? h("li", base, h("ul", own)) : own);
}

export function snapshotCard(volume, family) {
  const draw = listing => [
    h(
      "div",
      listing.schedules.map(schedule => scheduleLine(volume.name, schedule)),
    ),
    tree(volume, listing, family),
  ];
  return card("Snapshots and clones", scheduleButton([volume], volume.name), show(use(path`v1/volumes/${volume.name}/snapshots`), draw));
}
