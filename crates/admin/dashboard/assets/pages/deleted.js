// The deleted volumes that can still be restored.

import { operatorButton } from "../actions.js";
import { path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { bytes, matches, number, seconds } from "../format.js";
import { card, filter, relative, table } from "../ui.js";
import { volumeTabs } from "./volumes.js";

function buttons({ id, name }) {
  const undelete = () => ({
    title: `Undelete ${name}`,
    text: "It returns with its content and its snapshots.",
    fields: [{ name: "name", label: "Name", value: name }],
    verb: "Undelete",
    request: values => ["POST", path`deleted-volumes/${name}/undelete`, { id, name: values.name }],
    command: values => ["volume undelete", name, "--id", id, values.name !== name && ["--as", values.name]],
    done: volume => `Restored volume ${volume.name}.`,
  });
  const purge = () => ({
    title: `Purge ${name}`,
    loses: "Its content is lost for good. Its backups and clones stay.",
    confirm: name,
    verb: "Purge",
    request: () => ["DELETE", path`deleted-volumes/${name}?id=${id}`],
    command: () => ["volume purge", name, "--id", id],
    done: `Purged volume ${name}.`,
  });
  return [operatorButton("Undelete", name, undelete), operatorButton("Purge", name, purge, ".destroy")];
}

const COLUMNS = [
  ["Volume", volume => h("b", volume.name)],
  ["Size", volume => bytes(volume.size), ".number"],
  ["Snapshots", volume => number(volume.snapshots), ".number"],
  ["Deleted", volume => relative(volume.deleted), ".half"],
  ["Purged", volume => relative(volume.expires), ".half"],
  ["", buttons, ".actions"],
];
const view = { deleted: "" };

function deletedTable(all) {
  const shown = all.filter(volume => matches(volume.name, view.deleted)).sort((a, b) => seconds(b.deleted) - seconds(a.deleted));
  return table(
    "Deleted volumes",
    COLUMNS,
    shown,
    all.length ? "No volume matches." : "There are none. The setting `volume.keep_deleted` says how long deleted volumes are kept.",
  );
}

export const deletedPage = {
  title: "Volumes",
  section: "volumes",
  needsLeader: true,
  draw: () => [
    volumeTabs("#/deleted"),
    card("Deleted volumes", filter("Find a volume", view, "deleted"), show(useList("deleted-volumes"), deletedTable)),
  ],
};
