// API tokens, the keys of hosts and programs, and the tokens with which hosts join.

import { adminButton, showSecret } from "../actions.js";
import { hasRole, path, session } from "../api.js";
import { show, useList } from "../data.js";
import { ask } from "../dialogs.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { button, card, copyable, empty, note, relative, stateBadge, table } from "../ui.js";
import { option, parseInterval, parseList, quote } from "../values.js";
import { addHostButton } from "./host-actions.js";
import { onlyForAdministrators, roleField } from "./users.js";

const EXPIRIES = [
  ["30d", "In 30 days"],
  ["365d", "In a year"],
  ["", "Never"],
];
const RIGHTS = [
  ["read,write", "Read and write"],
  ["read", "Read"],
  ["snapshot", "Read, and take snapshots"],
  ["manage,snapshot", "Create, delete and snapshot"],
];
const DOWNLOAD_MS = 60_000;

const access = ({ role, volumes, rights }) =>
  rights?.length ? [volumes.join(" ") || "No volumes", note(rights.join(", "))] : sentence(role);
const expiry = ({ expires }) => (expires ? relative(expires) : "Never");

function revokeButton(kind, name, loses, route, command) {
  const revoke = () => ({
    title: `Revoke ${kind} ${name}`,
    loses,
    confirm: name,
    verb: "Revoke",
    request: () => ["DELETE", route],
    command: () => [command, name],
    done: `Revoked ${kind} ${name}.`,
  });
  return adminButton("Revoke", `${kind} ${name}`, revoke, ".destroy");
}

function tokenCard() {
  const create = () => ({
    title: "Create an API token",
    fields: [{ name: "name", label: "Name" }, roleField("viewer"), { name: "expires", label: "Expires", choices: EXPIRIES, value: "365d" }],
    verb: "Create",
    request: ({ name, role, expires }) => ["POST", "tokens", { name, role, expires_in: expires && parseInterval(expires) }],
    command: ({ name, role, expires }) => ["web token create", name, "--role", role, option("--expires", expires)],
    next: ({ token }, { name }) => showSecret(`Token ${name}`, "Copy it now, because it cannot be shown again.", "Token", token),
  });
  const revoke = ({ name }) =>
    revokeButton("token", name, "Scripts and sessions that use it lose their access at once.", path`tokens/${name}`, "web token revoke");
  const columns = [
    ["Token", token => h("b", token.name)],
    ["State", token => stateBadge({ valid: ["good", "Valid"] }, token.state), ".state"],
    ["Access", access, ".half"],
    ["Expires", expiry, ".half"],
    ["", token => token.state !== "revoked" && revoke(token), ".actions"],
  ];
  const draw = all => table("API tokens", columns, all, "A token gives a script or Prometheus access to the API. There are none.");
  return card("API tokens", adminButton("Create token", null, create, ".primary"), show(useList("tokens"), draw));
}

function offerKey({ file_name: name, content }) {
  const download = () => {
    const href = URL.createObjectURL(new Blob([Uint8Array.from(atob(content), letter => letter.charCodeAt(0))]));
    h("a", { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
  };
  const install = copyable(
    "Install it on the host that uses it",
    `install -D -m 600 ${quote(name)} /etc/pstorage/clusters/${session.cluster}/auth_digest.key`,
  );
  return ask({
    title: "Save the key",
    text: "The cluster keeps no copy, so download it now.",
    content: [button("Download", name, download, ".primary"), install],
  });
}

function keyCard() {
  const create = () => ({
    title: "Create a scoped key",
    text: "A hypervisor or a program with this key reaches only some volumes.",
    fields: [
      { name: "name", label: "Name" },
      { name: "volumes", label: "Volumes", hint: "Names in which * stands for any text, such as `team-a-*`." },
      { name: "allow", label: "Rights", choices: RIGHTS },
    ],
    verb: "Create",
    request: ({ name, volumes, allow }) => ["POST", "keys", { name, volumes: parseList(volumes), allow: parseList(allow) }],
    command: ({ name, volumes, allow }) => ["key create", name, option("--volumes", parseList(volumes)), "--allow", allow],
    next: offerKey,
  });
  const revoke = ({ name }) =>
    revokeButton(
      "key",
      name,
      "Its connections are closed at once, so the guests and mounts that use it lose their disks.",
      path`keys/${name}`,
      "key revoke",
    );
  const columns = [
    ["Key", key => h("b", key.name)],

    ["Access", access],
    ["", revoke, ".actions"],
  ];
  return card(
    "Keys of hosts and programs",
    adminButton("Create key", null, create),
    show(useList("keys"), all => table("Keys", columns, all, "There are no keys.")),
  );
}

function joinTokenCard() {
  const revoke = ({ id }) =>
    revokeButton(
      "join token",
      id,
      "No further host can join with it. Those that have joined stay.",
      path`join-tokens/${id}`,
      "token revoke",
    );
  const columns = [
    ["Token", token => h("b", token.id)],
    ["Role", token => sentence(token.role), ".half"],
    ["Expires", expiry, ".half"],
    ["Uses left", token => token.uses_left ?? "Any number", ".half"],
    ["", revoke, ".actions"],
  ];
  return card(
    "Join tokens",
    addHostButton(),
    show(useList("join-tokens"), all => table("Join tokens", columns, all, "There are no join tokens.")),
  );
}

export function keyCards() {
  if (!hasRole("administrator")) return onlyForAdministrators();
  return [
    tokenCard(),
    session.has_password ? [keyCard(), joinTokenCard()] : h("div.card", empty("This cluster has no password, so its hosts need no keys.")),
  ];
}
