// The actions on hosts.

import { adminButton, operatorButton, showSecret } from "../actions.js";
import { get, path, session } from "../api.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { alert, message } from "../ui.js";

export function addHostButton(style) {
  const title = "Add a host";
  const next = ({ command }, { role }) => {
    const disk = role === "storage" ? " PATH is an empty disk or directory." : "";
    return showSecret(
      title,
      `Install pstorage on the new host.${disk} The token is a secret, works once, and expires in an hour.`,
      "Run this there as root",
      command,
    );
  };
  const choices = [
    ["storage", "Storage: has disks, and administers the cluster"],
    ["client", "Client: only uses files and volumes"],
  ];
  const add = () => ({
    title,
    fields: [{ name: "role", label: "Role", choices }],
    verb: "Create token",
    request: values => ["POST", "join-tokens", values],
    command: ({ role }) => ["token create", "--role", role, "--expires", "1h", "--uses", 1],
    next,
  });
  return adminButton(title, null, add, style);
}

export function maintenanceButton(host, servers) {
  const route = path`hosts/${host}/maintenance`;
  if (servers.some(server => server.state === "maintenance")) {
    return operatorButton("End maintenance", host, () => ({
      title: `End the maintenance of ${host}`,
      text: "If its chunk servers stay down, their data is re-replicated as usual.",
      verb: "End",
      request: () => ["DELETE", route],
      command: () => ["maintenance end", host],
    }));
  }
  return operatorButton("Start maintenance", host, async () => {
    const { obstacles } = await get(path`v1/hosts/${host}/ok-to-stop`).catch(error => ({
      obstacles: [{ message: `The check has failed: ${error.message}` }],
    }));
    return {
      title: `Put ${host} into maintenance`,
      text: "Its chunk servers keep running. If you stop them, their data is not re-replicated until maintenance ends.",
      content: obstacles.map(obstacle => alert("warn", `Do not stop this host now. ${sentence(obstacle.message)}.`)),
      verb: "Start",
      isDangerous: obstacles.length > 0,
      request: () => ["PUT", route],
      command: () => ["maintenance start", host],
    };
  });
}

export function removeHostButton(host) {
  const remove = async () => {
    const { possible, reason, effects } = await get(path`v2/hosts/${host}/removal`);
    if (!possible) throw new Error(reason);
    return {
      title: `Remove ${host}`,
      loses: "The host leaves the cluster for good. Guests and mounts on it lose their storage.",
      content: h(
        "ul.effects",
        effects.map(effect => h("li", message(effect))),
      ),
      confirm: host,
      verb: "Remove",
      request: () => ["DELETE", path`hosts/${host}`],
      command: () => ["host remove", host],
    };
  };
  return adminButton("Remove host", host, remove, ".destroy");
}

export const keepHostButton = host =>
  adminButton("Keep host", host, () => ({
    title: `Keep ${host}`,
    text: "This ends its removal. The replicas that have moved stay where they are.",
    verb: "Keep it",
    request: () => ["DELETE", path`hosts/${host}/removal`],
    command: () => ["host remove", host, "--cancel"],
  }));

export function preferButton({ name, preferred }) {
  if (preferred) {
    return adminButton("Stop preferring", `site ${name}`, () => ({
      title: `Stop preferring site ${name}`,
      text: "If only the link between the sites fails, the site that happens to have the metadata leader continues.",
      verb: "Stop preferring",
      request: () => ["DELETE", "preferred-site"],
      command: () => ["site prefer", "--none"],
    }));
  }
  return adminButton("Prefer", `site ${name}`, () => ({
    title: `Prefer site ${name}`,
    text: "This site then gets the metadata leader, and continues if only the link between the sites fails.",
    verb: "Prefer",
    request: () => ["PUT", "preferred-site", { site: name }],
    command: () => ["site prefer", name],
  }));
}

export function finalizeButton({ newest_level: level }) {
  const finalize = () => ({
    title: "Finalize the upgrade",
    text: `This raises the feature level to ${level}, which enables the features of the new release.`,
    loses: "Afterwards, the servers cannot return to an older release.",
    confirm: session.cluster,
    verb: "Finalize",
    request: () => ["POST", "upgrade/finalize"],
    command: () => ["upgrade finalize"],
  });
  return adminButton("Finalize", "upgrade", finalize, ".primary");
}
