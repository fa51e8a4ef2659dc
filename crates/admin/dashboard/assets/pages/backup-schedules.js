// The backup schedules.

import { operatorButton } from "../actions.js";
import { list, path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { UNKNOWN, count, dateTime, namesOf, seconds, utc } from "../format.js";
import { send } from "../login.js";
import { alert, card, menu, note, progress, relative, stateBadge, table } from "../ui.js";
import { every, intervalField, intervalText, option, parseInterval, parseList, requireNew } from "../values.js";

const STATES = {
  ok: ["good", "OK"],
  waiting: ["idle", "Waiting"],
  running: ["info", "Running"],
  paused: ["warn", "Paused"],
  held: ["bad", "Held"],
  failing: ["bad", "Failing"],
  overdue: ["bad", "Overdue"],
};

const clock = time => utc(time).slice(11, 16);

/** The field with which to choose a target. */
export async function targetField(value) {
  const names = namesOf(await list("v2/backup-targets"));
  if (!names.length) throw new Error("There is no backup target yet. An administrator can add one on the page Backups.");
  return { name: "target", label: "Target", choices: names, value };
}

function minimumAges({ retention, keep_within: current }) {
  const ages = new Set(["1d", "3d", "1w", "30d", ...(current ? [intervalText(current)] : [])]);
  return [...(retention ? [] : [["", "Default"]]), ["0s", "None"], ...ages];
}

function shares({ read_back: current }) {
  const percentages = [...new Set([current || 10, 10, 25, 100])].sort((a, b) => a - b);
  return [["0", "Nothing"], ...percentages.map(percent => [String(percent), `The new data and ${percent}% of all`])];
}

/** Changes `old`, or adds a schedule if that has no name. */
export async function scheduleAction(old, existing) {
  const policy = keep => keep && parseList(keep).join();
  // The path of a directory may contain a space or a comma.
  const listOf = (text, before) => (before && text === before.join(" ") ? before : parseList(text));
  const body = ({ target, interval, at, keep, within, patterns, exclude, together, metadata, share }) => ({
    target,
    interval: parseInterval(interval),
    time_of_day: at && seconds(`1970-01-01 ${at}`),
    retention: policy(keep),
    keep_within: within && parseInterval(within),
    patterns: listOf(patterns, old.patterns),
    exclude: listOf(exclude, old.exclude),
    together,
    metadata,
    rate: old.rate,
    read_back: Number(share),
  });
  const routeOf = values => path`backup-schedules/${old.name ?? requireNew(values.name, existing)}`;
  let previewed;
  // The first attempt to save shows whose backups the change ends. If the target is down, saving warns of that.
  const check = async values => {
    const request = ["POST", `${routeOf(values)}/preview`, body(values)];
    if (previewed === JSON.stringify(request)) return;
    previewed = JSON.stringify(request);
    const preview = await send(request).catch(() => null);
    if (preview?.deselected.length)
      throw new Error(`Nothing is saved yet: ${preview.warnings.join("; ")}. Save again to accept that.`);
  };
  return {
    check,
    title: old.name ? `Change schedule ${old.name}` : "Add a backup schedule",
    text: "It runs at once, and then in each interval.",
    loses: ({ keep }) =>
      old.name &&
      keep &&
      policy(keep) !== old.retention &&
      `Until now it has kept ${old.retention ?? "all backups"}. Its backups that the new policy does not keep are deleted.`,
    confirm: old.name,
    fields: [
      !old.name && { name: "name", label: "Name" },
      {
        name: "patterns",
        label: "Volumes",
        optional: true,
        value: old.patterns?.join(" "),
        hint: "Names in which * stands for any text, such as `vm-* db`, or directories such as `/staff/*`.",
      },
      { name: "exclude", label: "Except", optional: true, value: old.exclude?.join(" ") },
      await targetField(old.target),
      intervalField(["15m", "1h", "6h", "1d", "1w"], intervalText(old.interval ?? 86_400)),
      { name: "at", label: "Time of day in UTC", optional: true, type: "time", value: old.time_of_day > 0 && clock(old.time_of_day) },
      {
        name: "keep",
        label: "Keep",
        optional: true,
        value: old.name ? old.retention : "14d,12mo",
        hint: "Such as 24h,14d,12mo for 24 hourly, 14 daily and 12 monthly backups. Empty keeps all.",
      },
      {
        name: "within",
        label: "Also keep all backups younger than",
        when: values => Boolean(values.keep),
        value: old.retention ? (old.keep_within ? intervalText(old.keep_within) : "0s") : "",
        choices: minimumAges(old),
      },
      {
        name: "share",
        label: "Read back each week",
        value: String(old.read_back ?? 0),
        choices: shares(old),
        hint: "This proves over time that the backups are readable. A provider may charge for the downloads.",
      },
      { name: "together", label: "Back up all volumes at one instant", type: "checkbox", checked: old.together },
      { name: "metadata", label: "Also back up the cluster's metadata", type: "checkbox", checked: old.metadata },
    ],
    verb: "Save",
    request: values => ["PUT", routeOf(values), body(values)],
    command: values => [
      "backup schedule set",
      old.name ?? values.name,
      listOf(values.patterns, old.patterns),
      option("--exclude", listOf(values.exclude, old.exclude)),
      ["--target", values.target, "--every", values.interval],
      [option("--at", values.at), option("--keep", policy(values.keep)), option("--keep-within", values.within), option("--rate", old.rate)],
      [option("--together", values.together), option("--metadata", values.metadata)],
      option("--read-back", Number(values.share) || null),
    ],
    done: ({ name, volumes, directories: { length } }) =>
      `Saved schedule ${name}, which selects ${count(volumes.length, "volume")}` +
      (length ? ` and ${length} ${length === 1 ? "directory" : "directories"}.` : "."),
  };
}

function buttons(schedule) {
  const { name, paused } = schedule;
  const route = path`backup-schedules/${name}`;
  const simple = (verb, word, rest) =>
    operatorButton(verb, name, () => ({
      title: `${verb}: schedule ${name}`,
      verb,
      request: () => ["POST", `${route}/${word}`],
      command: () => ["backup schedule", word, name],
      ...rest,
    }));
  const remove = () => ({
    title: `Remove schedule ${name}`,
    loses: "Its volumes get no further backups from it. Its backups stay, and no longer expire.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["backup schedule remove", name],
    done: `Removed schedule ${name}.`,
  });
  const pause = !paused && simple("Pause", "pause", { text: "A run in progress stops.", done: `Paused schedule ${name}.` });
  const text = schedule.held && "The metadata was restored. Recover and check the volumes first, because new backups make old ones expire.";
  return [
    paused ? simple("Resume", "resume", { text, done: `Resumed schedule ${name}.` }) : simple("Run now", "run"),
    menu(
      `schedule ${name}`,
      operatorButton("Change", name, () => scheduleAction(schedule)),
      pause,
      operatorButton("Remove", name, remove, ".destroy"),
    ),
  ];
}

function selection({ patterns, exclude, metadata }) {
  const volumes = patterns.length ? patterns.join(" ") : "the volumes that name it";
  return `${volumes}${exclude.length ? `, except ${exclude.join(" ")}` : ""}${metadata ? ", and the metadata" : ""}`;
}

function lastComplete({ last_complete: time, proved, unproved }) {
  const proof = proved ? `read back since ${dateTime(proved)}` : unproved > 0 && `${unproved} not read back yet`;
  return [time ? relative(time) : "Never", proof && note(proof)];
}

function nextRun({ name, running, last_run: run, next_run: time }) {
  if (running && run) return [progress(`Run of ${name}`, run.done, run.total), note(run.activity)];
  return time ? relative(time) : UNKNOWN;
}

export function scheduleCard() {
  const columns = [
    ["Schedule", schedule => [h("b", schedule.name), note(selection(schedule))]],
    ["State", schedule => stateBadge(STATES, schedule.state), ".state"],
    ["When", schedule => [every(schedule.interval), note(`keeping ${schedule.retention ?? "all"}`)], ".half"],
    ["Target", schedule => schedule.target, ".half"],
    ["Last complete", lastComplete, ".half"],
    ["Next run", nextRun, ".half"],
    ["", buttons, ".actions"],
  ];
  const draw = all => [
    h(
      "div.page",
      all.flatMap(schedule => schedule.problems).map(problem => alert("warn", problem.message)),
    ),
    table("Schedules", columns, all, "No volume is backed up regularly yet."),
  ];
  const add = async () => scheduleAction({ patterns: ["*"] }, await list("v2/backup-schedules"));
  return card("Schedules", operatorButton("Add schedule", null, add, ".primary"), show(useList("backup-schedules"), draw));
}
