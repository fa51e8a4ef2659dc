// A directory's snapshots and schedules, and the actions on them.

import { operatorButton } from "../actions.js";
import { now, path } from "../api.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { bytes, utc } from "../format.js";
import { badge, card, icon, note, relative, table } from "../ui.js";
import { every, intervalField, intervalText, parseInterval, parseList } from "../values.js";

const SNAPSHOTS_PER_PAGE = 10;
/** The snapshots from which the next backup takes the changes. */
const INTERNAL = /^pstorage-backup\./;

const take = directory => ({
  title: `Take a snapshot of ${directory}`,
  text: `It holds everything below the directory, and is read under \`${directory}/.snapshots\`. The files may be in use.`,
  fields: [{ name: "name", label: "Name of the snapshot", value: utc(now()).replace(" ", "-").replaceAll(":", "") }],
  verb: "Take snapshot",
  request: ({ name }) => ["POST", path`directory/snapshots?path=${directory}`, { name }],
  command: ({ name }) => ["fs snapshot", `${directory}@${name}`],
  done: ({ name }) => `Took snapshot ${name} of ${directory}.`,
});

const schedule = directory => ({
  title: `Schedule snapshots of ${directory}`,
  text: "The schedule replaces one that has the same interval.",
  fields: [
    intervalField(["15m", "1h", "6h", "1w"], "1d"),
    { name: "keep", label: "Keep", value: "7", hint: "A number of snapshots, or a policy such as 24h,14d,12mo." },
  ],
  confirm: directory,
  verb: "Schedule",
  request: ({ interval, keep }) => [
    "PUT",
    path`directory/schedules/${parseInterval(interval)}?path=${directory}`,
    /^\d+$/.test(keep) ? { keep: Number(keep) } : { retention: parseList(keep).join() },
  ],
  command: ({ interval, keep }) => ["fs schedule", directory, "--every", interval, "--keep", parseList(keep).join()],
  done: `Scheduled snapshots of ${directory}.`,
});

function scheduleLine(directory, { interval, retention }) {
  const end = () => ({
    title: `End a schedule of ${directory}`,
    text: "Its snapshots stay until you delete them.",
    verb: "End schedule",
    request: () => ["DELETE", path`directory/schedules/${interval}?path=${directory}`],
    command: () => ["fs schedule", directory, "--every", intervalText(interval), "--remove"],
    done: "The schedule has ended.",
  });
  const endButton = operatorButton("End schedule", intervalText(interval), end, ".quiet");
  return h("div.schedule", icon("jobs"), `${every(interval)}, keeping ${retention}`, endButton);
}

function snapshotButtons(directory, { name, damaged }) {
  const full = `${directory}@${name}`;
  const rollBack = () => ({
    title: `Roll ${directory} back to ${name}`,
    text: "Stop the programs that use the directory first. All snapshots stay, so take one now if you may want the present files again.",
    loses: `This cannot be undone.${damaged ? " This snapshot is damaged, so some files will be too." : ""}`,
    confirm: directory,
    verb: "Roll back",
    request: () => ["POST", path`directory/snapshots/${name}/rollback?path=${directory}`],
    command: () => ["fs rollback", full],
  });
  const remove = () => ({
    title: `Delete snapshot ${full}`,
    loses: "The directory and the snapshot's clones keep their content.",
    confirm: name,
    verb: "Delete",
    request: () => ["DELETE", path`directory/snapshots/${name}?path=${directory}`],
    command: () => ["fs snapshot", "--delete", full],
    done: `Deleted snapshot ${full}.`,
  });
  return [operatorButton("Roll back", full, rollBack), operatorButton("Delete", full, remove, ".destroy")];
}

function label({ name, schedule: interval, damaged }) {
  if (INTERNAL.test(name)) return h("span.muted", { title: name }, "Kept for the next backup");
  return [h("b", name), damaged && [" ", badge("bad", "Damaged")], interval && note("scheduled")];
}

export function directorySnapshotCard(directory) {
  const columns = [
    ["Snapshot", label],
    ["Taken", snapshot => relative(snapshot.created), ".half"],
    ["Size", snapshot => bytes(snapshot.size), ".number"],
    ["", snapshot => !INTERNAL.test(snapshot.name) && snapshotButtons(directory, snapshot), ".actions"],
  ];
  const draw = ({ snapshots, schedules }) => {
    const rows = snapshots.filter(snapshot => !snapshot.deleted).map(snapshot => ({ ...snapshot, id: snapshot.uuid }));
    const lines = schedules.map(own => scheduleLine(directory, own));
    return [h("div", lines), table("Snapshots", columns, rows.toReversed(), "The directory has no snapshots.", SNAPSHOTS_PER_PAGE)];
  };
  const buttons = [
    operatorButton("Snapshot", directory, () => take(directory)),
    operatorButton("Schedule snapshots", directory, () => schedule(directory)),
  ];
  return card("Snapshots", buttons, show(use(path`v2/directory/snapshots?path=${directory}`), draw));
}
