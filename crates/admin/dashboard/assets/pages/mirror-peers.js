// The clusters that this one is paired with.

import { adminButton, showSecret } from "../actions.js";
import { path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { badge, card, note, table } from "../ui.js";
import { option, parseList } from "../values.js";

const NAME = { name: "name", label: "Name for the other cluster" };
const VOLUMES = {
  name: "volumes",
  label: "Volumes that it may create here",
  hint: "Names in which * stands for any text, such as `db-*`.",
};
const ADVERTISE = {
  name: "advertise",
  label: "Addresses at which it reaches this cluster",
  optional: true,
  hint: "HOST or HOST:PORT, if they differ from those of the metadata servers.",
};

const scope = ({ volumes, advertise }) => ({ volumes: volumes && parseList(volumes), advertise: advertise && parseList(advertise) });
const scopeOptions = ({ volumes, advertise }) => [option("--volumes", parseList(volumes)), option("--advertise", parseList(advertise))];

const invite = () => ({
  title: "Invite another cluster",
  text: "Do this in the cluster that will hold the copies.",
  fields: [NAME, VOLUMES, ADVERTISE],
  verb: "Create token",
  request: values => ["POST", path`mirror-peers/${values.name}/token`, scope(values)],
  command: values => ["mirror peer token", values.name, scopeOptions(values)],
  next: ({ token }) =>
    showSecret(
      "Invite another cluster",
      'Choose "Add peer" in the other cluster, and paste this. It is a secret, and works once, within a day.',
      "Token",
      token,
    ),
});

const add = () => ({
  title: "Add a peer",
  fields: [
    NAME,
    {
      name: "token",
      label: "Its token",
      type: "password",
      hint: 'From "Invite" in the other cluster. The command reads it from standard input.',
    },
    { ...VOLUMES, optional: true },
    ADVERTISE,
  ],
  verb: "Add",
  request: values => ["POST", "mirror-peers", { name: values.name, token: values.token.trim(), ...scope(values) }],
  command: values => ["mirror peer add", values.name, scopeOptions(values)],
  done: ({ name }) => `Paired with ${name}.`,
});

const remove = name => () => ({
  title: `Remove peer ${name}`,
  loses: "All mirrors with this peer stop, so their copies get no further changes. The volumes stay in both clusters.",
  confirm: name,
  verb: "Remove",
  request: () => ["DELETE", path`mirror-peers/${name}`],
  command: () => ["mirror peer remove", name],
  done: `Removed peer ${name}.`,
});

export function peerCard() {
  const columns = [
    ["Peer", peer => [h("b", peer.name), note(peer.addresses.join(", "))]],
    ["State", peer => (peer.paired ? badge("good", "Paired") : badge("idle", "Invited")), ".state"],
    ["May create here", peer => peer.volumes.join(" ") || "No volumes"],
    ["", peer => adminButton("Remove", `peer ${peer.name}`, remove(peer.name), ".destroy"), ".actions"],
  ];
  const draw = all => table("Peers", columns, all, 'To pair two clusters, choose "Invite" in one and "Add peer" in the other.');
  return card("Peers", [adminButton("Invite", null, invite), adminButton("Add peer", null, add)], show(useList("mirror-peers"), draw));
}
