// The actions that restore several volumes and directories, and the definitions around them.

import { adminButton, operatorButton } from "../actions.js";
import { path } from "../api.js";
import { option, parseList } from "../values.js";

const CLUSTER = {
  name: "cluster_id",
  label: "Id of the cluster",
  optional: true,
  hint: "It is needed if the target has the backups of several clusters.",
};

const restoreSeveral = target => () => ({
  title: `Restore from ${target}`,
  text: "Each comes from its newest backup, and a group from one instant. What exists is left alone.",
  fields: [
    { name: "all", label: "Restore everything", type: "checkbox" },
    {
      name: "names",
      label: "Volumes and directories",
      when: ({ all }) => !all,
      hint: "Names and paths in which * stands for any text, such as `vm-*`.",
    },
    { name: "group", label: "Also restore what was backed up together with them", type: "checkbox", when: ({ all }) => !all },
    { name: "exclude", label: "Leave out", optional: true },
    { name: "suffix", label: "Suffix", optional: true, hint: "Each is then named NAME-SUFFIX, beside its original." },
    CLUSTER,
  ],
  verb: "Restore",
  request: ({ all, names, exclude, ...rest }) => [
    "POST",
    path`backup-targets/${target}/restore`,
    { ...rest, ...(all ? { all } : { names: parseList(names) }), exclude: parseList(exclude) },
  ],
  command: ({ all, names, group, exclude, suffix, cluster_id: cluster }) => [
    "backup restore",
    all ? "--all" : [parseList(names), option("--group", group)],
    ["--target", target],
    option("--exclude", parseList(exclude)),
    option("--suffix", suffix),
    option("--from-cluster", cluster),
  ],
});

const restoreDefinitions = target => () => ({
  title: `Restore definitions from ${target}`,
  text:
    "This creates the missing schedules, quotas, iSCSI targets, shares and HA resources from the newest backup of the metadata. " +
    "Restore the data first. Services and backup schedules stay stopped.",
  fields: [CLUSTER],
  verb: "Restore",
  request: values => ["POST", path`backup-targets/${target}/restore-definitions`, values],
  command: values => ["backup restore", "--definitions", "--target", target, option("--from-cluster", values.cluster_id)],
});

export const restoreButtons = target => [
  operatorButton("Restore several", null, restoreSeveral(target)),
  adminButton("Restore definitions", null, restoreDefinitions(target)),
];
