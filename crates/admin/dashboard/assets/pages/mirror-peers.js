// The clusters that this one is paired with.

import { adminButton, showSecret } from "../actions.js";
import { path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { bytes } from "../format.js";
import { badge, card, note, table } from "../ui.js";
import { option, parseList, parseSize, sizeText } from "../values.js";

const NAME = { name: "name", label: "Name for the other cluster" };
const VOLUMES = {
  name: "volumes",
  label: "Volumes that it may create here",
  hint: "Names in which * stands for any text, such as `db-*`.",
};
const QUOTA = { name: "quota", label: "Quota", optional: true, hint: "The largest sum of the sizes of its copies here, such as `2T`." };
const ADVERTISE = {
  name: "advertise",
  label: "Addresses at which it reaches this cluster",
  optional: true,
  hint: "HOST or HOST:PORT, if they differ from those of the metadata servers.",
};

const scope = ({ volumes, quota, advertise }) => ({
  volumes: volumes && parseList(volumes),
  quota: quota && parseSize(quota),
  advertise: advertise && parseList(advertise),
});
const scopeOptions = ({ volumes, quota, advertise }) => [
  option("--volumes", parseList(volumes)),
  option("--quota", quota),
  option("--advertise", parseList(advertise)),
];

const invite = () => ({
  title: "Invite another cluster",
  text: "Do this in the cluster that will hold the copies.",
  fields: [NAME, VOLUMES, QUOTA, ADVERTISE],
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
    QUOTA,
    ADVERTISE,
  ],
  verb: "Add",
  request: values => ["POST", "mirror-peers", { name: values.name, token: values.token.trim(), ...scope(values) }],
  command: values => ["mirror peer add", values.name, scopeOptions(values)],
  done: ({ name }) => `Paired with ${name}.`,
});

const setQuota = (name, current) => () => ({
  title: `Set the quota of peer ${name}`,
  text: "It stops only new and growing copies. Leave it empty for no limit.",
  fields: [{ ...QUOTA, value: current && sizeText(current) }],
  verb: "Save",
  request: ({ quota }) => ["PATCH", path`mirror-peers/${name}`, { quota: parseSize(quota ?? "0") }],
  command: ({ quota }) => ["mirror peer set", name, "--quota", quota ?? "0"],
  done: `Changed peer ${name}.`,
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

const buttons = ({ name, quota }) => [
  adminButton("Set quota", `peer ${name}`, setQuota(name, quota)),
  adminButton("Remove", `peer ${name}`, remove(name), ".destroy"),
];

export function peerCard() {
  const columns = [
    ["Peer", peer => [h("b", peer.name), note(peer.addresses.join(", "))]],
    ["State", peer => (peer.paired ? badge("good", "Paired") : badge("idle", "Invited")), ".state"],
    ["May create here", peer => [peer.volumes.join(" ") || "No volumes", peer.quota && note(`up to ${bytes(peer.quota)}`)]],
    ["", buttons, ".actions"],
  ];
  const draw = all => table("Peers", columns, all, 'To pair two clusters, choose "Invite" in one and "Add peer" in the other.');
  return card("Peers", [adminButton("Invite", null, invite), adminButton("Add peer", null, add)], show(useList("mirror-peers"), draw));
}
