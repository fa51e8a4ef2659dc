// A disk's devices and health, and the dialogs that replace a disk and add a host.

import { path } from "./api.js";
import { action, ask } from "./dialogs.js";
import { UNKNOWN, badge, button, h, note } from "./ui.js";

const HEALTH = { ok: ["good", "OK"], warning: ["warn", "Warning"], failing: ["bad", "Failing"], unknown: ["idle", "Unknown"] };

export function devices(disk) {
  const describe = ({ path, model, serial }) => [h("b", path), model && note(model), serial && note(`serial ${serial}`)];
  return disk.devices.length ? disk.devices.map(device => h("div", describe(device))) : UNKNOWN;
}

export const smartHealth = ({ health, reason }) => [badge(...HEALTH[health]), reason && note(reason.replaceAll("`", ""))];

/** The host checks the new disk first, and the user then confirms exactly what it has found. */
export function replaceButton({ id, host, state }) {
  if (state === "releasing") return null;
  const title = `Replace the disk of chunk server ${id}`;
  const confirm = ({ disk, host, needs_formatting: isFormatted }, fields) => {
    const effect = isFormatted ? "is formatted, which destroys all data on it" : "is added to the cluster";
    const text = `\`${disk}\` on ${host} ${effect}. The old disk is removed once its replicas have been rebuilt.`;
    const verb = isFormatted ? "Format and replace" : "Replace";
    return action({ route: path`disks/${id}/replace`, body: { ...fields, disk }, title, text, verb, isDangerous: true })();
  };
  const hint = "An empty block device, or the mount point of an empty file system. Nothing is changed yet.";
  const fields = [{ name: "path", label: `New disk on ${host}`, placeholder: "/dev/sdb", hint }];
  return button("Replace", `chunk server ${id}`, action({ route: path`disks/${id}/check`, title, fields, verb: "Check", next: confirm }));
}

export function addHostButton() {
  const title = "Add a host";
  const show = ({ command }, { role }) => {
    const disk = role === "storage" ? " PATH is an empty disk or directory." : "";
    const text = `Install pstorage on the new host, and run this there as root.${disk} The token is a secret, works once, and expires in an hour.`;
    // Browsers offer the clipboard only over TLS and on loopback.
    const copy = async () => navigator.clipboard?.writeText(command);
    return ask({ title, text, content: h("code.command", command), verb: navigator.clipboard ? "Copy" : "Done", submit: copy });
  };
  const choices = [["storage", "Storage: has disks, and administers the cluster"], ["client", "Client: only uses files and volumes"]];
  const fields = [{ name: "role", label: "Role", choices }];
  return button(title, null, action({ route: "join-tokens", title, fields, verb: "Create token", next: show }), ".primary");
}
