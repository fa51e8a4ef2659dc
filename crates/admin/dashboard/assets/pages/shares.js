// The page of the NFS and SMB shares.

import { show, use } from "../data.js";
import { h } from "../dom.js";
import { UNKNOWN, count } from "../format.js";
import { alert, card, empty, facts, keyed, note, stateBadge, table } from "../ui.js";
import { directoryLink } from "./files.js";
import { addShareButton, optionLines, shareButtons, shareUserButtons } from "./share-actions.js";

const STATES = {
  running: ["good", "Running"],
  starting: ["info", "Starting"],
  stopping: ["info", "Stopping"],
  failed: ["bad", "Failed"],
  blocked: ["bad", "Blocked"],
  fencing: ["warn", "Fencing"],
  missing: ["bad", "Missing"],
};

const lines = networks => networks?.length > 0 && networks.map(network => h("div", network));

function access(share) {
  if (share.server !== share.name) return [["Users and settings", `Those of ${share.server}`]];
  if (share.protocol === "smb") {
    return [
      ["Clients", lines(share.allow) || "Any"],
      ["Profile", share.profile === "desktop" ? "Desktop" : "Basic"],
    ];
  }
  return [
    ["May read and write", lines(share.allow) || "No client"],
    ["May only read", lines(share.allow_read)],
    ["A client's root", share.root_squash ? "Acts as nobody" : "Acts as root"],
    ["Client ports", share.insecure_ports ? "Any" : "Below 1024"],
  ];
}

function problems({ server, path, state, failures, has_directory }) {
  const texts = failures.map(failure => `${failure}. Once that is corrected, run \`pstorage ha cleanup ${server}\`.`);
  if (!has_directory) texts.push(`It serves nothing, because there is no directory at ${path}. Put one there, or edit the share.`);
  if (state === "missing") texts.push("Its HA service has been removed. Remove the share, and add it again.");
  const alerts = texts.map(text => alert("bad", text));
  return h("div.page", alerts);
}

function userTable(share) {
  const columns = [
    ["User", user => h("b", user.name)],
    ["UID", user => user.uid, ".number"],
    ["GID", user => user.gid, ".number"],
    ["Other groups", user => user.groups.join(", ") || UNKNOWN, ".half"],
    ["Access", user => (user.read_only ? "Read-only" : "Read and write"), ".half"],
    ["", user => shareUserButtons(share, user), ".actions"],
  ];
  return table(`Users of ${share.name}`, columns, share.users, "No client can log in until the share has a user.");
}

function shareCard(share) {
  const summary = facts([
    ["State", [stateBadge(STATES, share.state), share.grace_period && note("In its grace period")]],
    ["Node", share.node],
    [`${share.protocol.toUpperCase()} clients use`, [share.location, note(`port ${share.port}`)]],
    ["Directory", directoryLink(share.path)],
    ...access(share),
    ["Server options", lines(optionLines(share))],
  ]);
  const users = share.users && share.server === share.name && userTable(share);
  return keyed(`share-${share.name}`, card(share.name, shareButtons(share), problems(share), summary, users));
}

export const sharesPage = {
  title: "Shares",
  needsLeader: true,
  needsLogin: true,
  // A cluster has fewer shares than fit into one page of the list.
  draw: () =>
    show(use("v2/shares"), ({ items, warnings }) => [
      h("div.heading", h("h2", count(items.length, "share")), addShareButton()),
      warnings.map(warning => alert("warn", warning)),
      items.map(shareCard),
      items.length === 0 && h("div.card", empty("A share serves a directory over NFS or SMB, at an address that moves when a host fails.")),
    ]),
};
