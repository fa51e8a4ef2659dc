// What the pages show about a volume in a few words.

import { h } from "../dom.js";
import { UNKNOWN, bytes, number } from "../format.js";
import { badge, bar, note, relative } from "../ui.js";

/** The worst state comes first. */
export const HEALTH = {
  damaged: ["bad", "Damaged"],
  unavailable: ["bad", "Unavailable"],
  "read-only": ["bad", "Read-only"],
  incomplete: ["bad", "Incomplete"],
  degraded: ["warn", "Degraded"],
  unknown: ["idle", "Unknown"],
  healthy: ["good", "Healthy"],
};

const PROTOCOLS = new Map([
  ["nbd", "NBD"],
  ["iscsi", "iSCSI"],
  ["vhost-user", "vhost-user"],
  ["map", "Block device"],
]);

/** A client describes itself by its host, its purpose, and details such as a socket. */
export function clientName(description) {
  const [host, purpose] = description.split(" ");
  return PROTOCOLS.has(purpose) ? `${PROTOCOLS.get(purpose)} on ${host}` : description || "unknown client";
}

/** The age of a request that has had no answer. */
export const stall = load => load?.stalled > 0 && badge("bad", `Stalled ${number(load.stalled)} s`);

export function usage({ used, size, used_is_exact: isExact = true }) {
  if (used === null) return [bar([]), note(`${UNKNOWN} of ${bytes(size)}`)];
  return [bar([["info", used / size]]), note(`${isExact ? "" : "at most "}${bytes(used)} of ${bytes(size)}`)];
}

export const lastBackup = ({ last_backup: time, backup_overdue: isOverdue }) => [
  time === null ? h("span.muted", "Never") : relative(time),
  isOverdue && h("div", badge("warn", "Overdue")),
];
