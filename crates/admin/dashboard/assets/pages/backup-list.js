// The backups in a target, and the actions that make, restore and delete them.

import { operatorButton } from "../actions.js";
import { list, path, session } from "../api.js";
import { show, useList } from "../data.js";
import { h, reload } from "../dom.js";
import { UNKNOWN, dateTime, matches, namesOf, some } from "../format.js";
import { button, card, filter, note, relative, table } from "../ui.js";
import { every } from "../values.js";
import { scheduleAction, targetField } from "./backup-schedules.js";
import { restoreButtons } from "./cluster-restores.js";
import { describe, inGroups, instants } from "./volume-actions.js";

/** A listing reads from the target, which may charge for each request. */
const LISTING_MS = 5 * 60_000;
const view = { backup: "" };

export const backUpButton = (volumes, subject) =>
  operatorButton("Back up", subject, async () => ({
    title: `Back up ${describe(volumes)}`,
    text: `A backup sends only what the target lacks, and guests keep running. ${instants(volumes)}`,
    fields: [await targetField()],
    verb: "Back up",
    each: inGroups(namesOf(volumes)),
    request: ({ target }, group) => ["POST", path`backup-targets/${target}/backups`, { volumes: group }],
    command: ({ target }, group) => ["backup create", group, "--target", target],
  }));

const pathsOf = backup => backup.directories.map(directory => directory.path);
const contentOf = backup => [...namesOf(backup.volumes), ...pathsOf(backup)];
const isDamaged = backup => [...backup.volumes, ...backup.directories].some(content => content.damaged);
const isIncomplete = backup => backup.directories.some(directory => directory.incomplete);

function backupButtons(target, backup, only) {
  const [id, time, names] = [backup.id.slice(0, 8), dateTime(backup.time), namesOf(backup.volumes)];
  const [route, choices] = [path`backup-targets/${target}/backups/${backup.id}`, only ? [only] : names];
  const restore = () => ({
    title: `Restore the backup of ${time}`,
    text: "It becomes a new volume, so no existing data changes.",
    fields: [
      { name: "volume", label: "Volume in the backup", choices },
      { name: "name", label: "Name of the new volume", value: choices.length === 1 && `${choices[0]}-restored` },
    ],
    verb: "Restore",
    request: values => ["POST", `${route}/restore`, values],
    command: ({ volume, name }) => ["backup restore", volume, "--target", target, "--backup", id, "--as", name],
  });
  const [first] = pathsOf(backup);
  const restorePath = () => ({
    title: `Restore the backup of ${time}`,
    text: "It becomes a new directory or file, so no existing data changes.",
    fields: [
      { name: "path", label: "Path in the backup", value: first, hint: "A directory of the backup, or anything below it." },
      { name: "destination", label: "New path", value: `${first}-restored` },
    ],
    verb: "Restore",
    request: values => ["POST", `${route}/restore-path`, values],
    command: values => ["backup restore", values.path, "--target", target, "--backup", id, "--as", values.destination],
  });
  const remove = () => ({
    title: `Delete backup ${id}`,
    text: "The other backups stay complete. Pruning the target then frees the space.",
    loses: `The backup of ${backup.metadata ? "the metadata" : some(contentOf(backup))} from ${time} is lost for good.`,
    confirm: id,
    verb: "Delete",
    request: () => ["DELETE", route],
    command: () => ["backup delete", id, "--target", target],
    done: `Deleted backup ${id}.`,
  });
  return [
    names.length > 0 && operatorButton("Restore", `backup ${id}`, restore),
    first !== undefined && operatorButton("Restore", `backup ${id}`, restorePath),
    operatorButton("Delete", `backup ${id}`, remove, ".destroy"),
  ];
}

/** `only` is the volume whose page shows the table. */
function backupTable(target, only) {
  // Several clusters can have one name.
  const hasNamesake = (backup, all) => all.some(other => other.cluster === backup.cluster && other.cluster_id !== backup.cluster_id);
  const origin = (backup, all) =>
    hasNamesake(backup, all)
      ? note(`from cluster ${backup.cluster} with id ${backup.cluster_id.slice(0, 8)}`)
      : backup.cluster !== session.cluster && note(`from cluster ${backup.cluster}`);
  const content = (backup, all) => [
    backup.metadata ? "Metadata" : `${some(contentOf(backup), 3)}${isDamaged(backup) ? " (damaged)" : ""}`,
    isIncomplete(backup) && note("incomplete: some files could not be backed up"),
    origin(backup, all),
    backup.rewritten && note("rewritten by restic"),
    backup.proved && note(`read back since ${dateTime(backup.proved)}`),
  ];
  const columns = all => [
    ["Taken", backup => [h("b", relative(backup.time)), note(dateTime(backup.time))]],
    ["Backup", backup => [h("span.tag", backup.id.slice(0, 8)), only && note(`in ${target}`)], ".half"],
    ["Content", backup => content(backup, all), ".half"],
    ["Schedule", backup => backup.schedule ?? UNKNOWN, ".half"],
    ["", backup => backupButtons(target, backup, only), ".actions"],
  ];
  const isFound = backup => only || matches([backup.id, ...contentOf(backup)].join(" "), view.backup);
  const draw = all =>
    table(
      `Backups in ${target}`,
      columns(all),
      all.filter(isFound).reverse(),
      all.length ? "No backup matches." : `There are none in ${target}.`,
      only && 5,
    );
  return show(useList(path`backup-targets/${target}/backups` + (only ? path`?volume=${only}` : ""), LISTING_MS), draw);
}

function joinScheduleButton({ name, id, backup_schedule: current }) {
  return operatorButton("Schedule backups", name, async () => {
    const all = await list("v2/backup-schedules");
    if (!all.length) return scheduleAction({ patterns: [name] }, all);
    const choice = schedule => [schedule.name, `${schedule.name}: ${every(schedule.interval).toLowerCase()}, to ${schedule.target}`];
    return {
      title: `Schedule backups of ${name}`,
      text: "Schedules whose patterns match the volume's name back it up in any case.",
      fields: [{ name: "schedule", label: "Schedule", value: current, choices: [...all.map(choice), ["none", "None"]] }],
      verb: "Save",
      request: ({ schedule }) => ["PATCH", path`volumes/${name}?id=${id}`, { backup_schedule: schedule }],
      command: ({ schedule }) => ["volume set", name, "--backup-schedule", schedule],
      done: `Changed the backup schedule of ${name}.`,
    };
  });
}

export function volumeBackups(volume) {
  const none = () => h("p.empty", "There is no ", h("a", { href: "#/backups" }, "backup target"), " yet.");
  const draw = targets => (targets.length ? targets.map(target => backupTable(target.name, volume.name)) : none());
  return card("Backups", joinScheduleButton(volume), show(useList("backup-targets", LISTING_MS), draw));
}

export const backupTargetPage = {
  needsLeader: true,
  needsLogin: true,
  draw: (_, target) =>
    card(
      "Backups",
      [filter("Find a volume or backup", view, "backup"), button("Refresh", null, reload), restoreButtons(target)],
      backupTable(target),
    ),
};
