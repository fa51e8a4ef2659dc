// The page of the backup targets and schedules.

import { adminButton, operatorButton } from "../actions.js";
import { list, path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { card, menu, table } from "../ui.js";
import { option, requireNew } from "../values.js";
import { scheduleCard } from "./backup-schedules.js";

/** Replaces the credentials of `old`, or adds a target if that has no name. */
function targetAction(old, existing) {
  const isS3 = values => (old.location ?? values.location ?? "").startsWith("s3:");
  const body = values => {
    if (!old.name && values.password !== values.again) throw new Error("The two passwords differ.");
    const variables = { AWS_ACCESS_KEY_ID: values.key, AWS_SECRET_ACCESS_KEY: values.secret?.trim(), AWS_REGION: values.region };
    const service = isS3(values) && { variables, host_style: values.hostStyle, ca_certificates: values.authority };
    return { location: old.location ?? values.location, password: values.password, ...service };
  };
  return {
    title: old.name ? `Replace the credentials of ${old.name}` : "Add a backup target",
    fields: [
      !old.name && { name: "name", label: "Name" },
      !old.name && {
        name: "location",
        label: "Location",
        hint: "`s3:https://HOST/BUCKET`, or a directory that all hosts have mounted. Only root can add a directory, with the command below.",
      },
      { name: "key", label: "Access key ID", when: isS3, hint: "The command takes it from `AWS_ACCESS_KEY_ID`." },
      {
        name: "secret",
        label: "Secret access key",
        type: "password",
        when: isS3,
        hint: "The command takes it from `AWS_SECRET_ACCESS_KEY`.",
      },
      { name: "region", label: "Region", optional: true, when: isS3 },
      { name: "authority", label: "CA certificate in PEM format", type: "lines", optional: true, when: isS3 },
      { name: "hostStyle", label: "Address the bucket as BUCKET.HOST", type: "checkbox", when: isS3 },
      {
        name: "password",
        label: "Password of the backups",
        type: "password",
        hint: "It encrypts them. Keep a copy outside the cluster: without it, nothing can be restored.",
      },
      !old.name && { name: "again", label: "The password again", type: "password" },
    ],
    verb: "Save",
    request: values => ["PUT", path`backup-targets/${old.name ?? requireNew(values.name, existing)}`, body(values)],
    command: values => [
      "backup target add",
      old.name ?? values.name,
      old.location ?? values.location,
      option("--host-style", values.hostStyle),
    ],
    done: ({ name, repository_created: isNew }) => `Saved target ${name}, with ${isNew ? "a new" : "its existing"} repository.`,
  };
}

function buttons(target) {
  const { name } = target;
  const route = path`backup-targets/${name}`;
  const verify = () => ({
    title: `Verify ${name}`,
    text: "This checks that all its backups can be restored.",
    fields: [
      { name: "all", label: "Download and check all data", type: "checkbox", hint: "Otherwise only its presence and size are checked." },
    ],
    verb: "Verify",
    request: ({ all }) => ["POST", `${route}/verify`, { read_data: all }],
    command: ({ all }) => ["backup verify", "--target", name, option("--read-data", all)],
  });
  const prune = () => ({
    title: `Prune ${name}`,
    text: "This frees the space that no backup needs, and deletes no backup. New backups wait for it.",
    verb: "Prune",
    request: () => ["POST", `${route}/prune`, {}],
    command: () => ["backup prune", "--target", name],
  });
  const remove = () => ({
    title: `Remove target ${name}`,
    loses: "The cluster forgets its password and credentials. The backups stay, but only your own copy of the password can restore them.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["backup target remove", name],
    done: `Removed target ${name}.`,
  });
  const rare = [
    operatorButton("Prune", name, prune),
    adminButton("Replace credentials", name, () => targetAction(target)),
    adminButton("Remove", name, remove, ".destroy"),
  ];
  return [operatorButton("Verify", name, verify), menu(`target ${name}`, rare)];
}

const COLUMNS = [
  ["Target", target => h("b", target.name)],
  ["Location", target => target.location],
  [
    "Backups",
    target => h("a", { href: path`#/backups/${target.name}`, "aria-label": `Browse and restore: ${target.name}` }, "Browse and restore"),
  ],
  ["", buttons, ".actions"],
];

export const backupsPage = {
  title: "Backups",
  needsLeader: true,
  needsLogin: true,
  draw() {
    const add = adminButton("Add target", null, async () => targetAction({}, await list("v2/backup-targets")));
    const draw = all => table("Targets", COLUMNS, all, "A target is an S3 bucket or a directory that holds backups. Add one first.");
    return [scheduleCard(), card("Targets", add, show(useList("backup-targets"), draw))];
  },
};
