// The server's long operations, which every page shows with their progress. The tab remembers those that it has started, so that
// their results appear also after a reload.

import { get, hasRole, isLoggedIn, list } from "./api.js";
import { ask, notify } from "./dialogs.js";
import { h, redraw, reload } from "./dom.js";
import { bytes, count, sentence, some } from "./format.js";
import { send } from "./login.js";
import { button, message, note, progress, relative } from "./ui.js";
import { forgetUpload, uploadState } from "./uploads.js";

const KEY = "pstorage-operations";
const FOLLOW_MS = 1000;
/** The title of an operation, by its route. */
const TITLES = [
  [/^POST volumes\/(.+)\/snapshots\/(.+)\/rollback$/, "Rollback of $1 to $2"],
  [/^POST volumes\/(.+)\/flatten$/, "Flattening of $1"],
  [/^POST volumes\/(.+)\/imports$/, "Upload of $1"],
  [/^POST volumes\/(.+)\/scrub$/, "Scrub of $1"],
  [/^POST directory\/snapshots\/(.+)\/rollback$/, "Rollback of a directory to $1"],
  [/^PATCH directory\/layout$/, "Change of a directory's layout"],
  [/^POST backup-targets\/(.+)\/backups\/(.{1,8}).*\/restore$/, "Restore of backup $2"],
  [/^POST backup-targets\/(.+)\/restore$/, "Restore from $1"],
  [/^POST backup-targets\/(.+)\/restore-definitions$/, "Restore of definitions from $1"],
  [/^POST backup-targets\/(.+)\/backups$/, "Backup to $1"],
  [/^POST backup-targets\/(.+)\/verify$/, "Verification of $1"],
  [/^POST backup-targets\/(.+)\/prune$/, "Pruning of $1"],
  [/^POST backup-schedules\/(.+)\/run$/, "Run of schedule $1"],
  [/^POST mirrors\/(.+)\/sync$/, "Transfer of mirror $1"],
  [/^POST mirrors\/(.+)\/switch$/, "Switchover of mirror $1"],
  [/^POST mirrors\/(.+)\/promote$/, "Promotion of mirror $1"],
  [/^POST mirrors\/(.+)\/failback$/, "Failback of mirror $1"],
  [/^POST hosts\/(.+)\/disks$/, "Addition of a disk to $1"],
  [/^DELETE hosts\/(.+)$/, "Removal of host $1"],
  [/^DELETE disks\/(.+)$/, "Removal of disk $1"],
];

/** The titles of this tab's operations, by id. */
const own = new Map(JSON.parse(sessionStorage.getItem(KEY)));
const save = () => sessionStorage.setItem(KEY, JSON.stringify([...own]));
let running = [];
let isPolling = false;

export const isOperation = result => "request" in result && "started" in result;

function titleOf({ request }) {
  const route = request.replace("/api/v2/", "").replace(/( \{|\?).*/, "");
  const [pattern, title] = TITLES.find(([pattern]) => pattern.test(route)) ?? [];
  return pattern ? route.replace(pattern, title) : route;
}

function report(title, { state, error, results = [], warnings = [], backup_report: backups }) {
  const freed = backups?.pruned?.freed != null && `It has freed ${bytes(backups.pruned.freed)}.`;
  const verified = backups?.verified && `${count(backups.verified.backups, "backup")} can be restored.`;
  const success = [`${title} is complete.`, freed, verified, sentence(some(results))].filter(Boolean).join(" ");
  if (state === "succeeded") notify("good", success, { stays: true });
  else if (state === "cancelled") notify("warn", `${title} was cancelled. ${sentence(error.message)}`);
  else notify("bad", `${title} has failed: ${error.message}`);
  const lost = backups?.verified?.unrestorable.map(({ name, cause }) => `${name} (${cause})`) ?? [];
  if (lost.length > 0) notify("bad", `These cannot be restored: ${some(lost)}.`);
  warnings.forEach(warning => notify("warn", warning));
}

export function follow(operation) {
  own.set(operation.id, titleOf(operation));
  save();
  pollOperations();
}

async function reportIfEnded(id, title) {
  const operation = await get(`v2/operations/${id}`).catch(error => {
    if (error.status !== 404) throw error;
    return null;
  });
  if (operation?.state === "running") return;
  if (operation) report(title, operation);
  else notify("warn", `${title}: the outcome is unknown, because the dashboard has restarted. Check it, and repeat it if needed.`);
  own.delete(id);
  save();
  forgetUpload(id);
  reload();
}

export async function pollOperations() {
  if (isPolling) return;
  isPolling = true;
  const wasShown = running.length > 0;
  try {
    running = isLoggedIn() ? await list("v2/operations?running=true") : [];
    for (const [id, title] of isLoggedIn() ? [...own] : []) {
      if (!running.some(operation => operation.id === id)) await reportIfEnded(id, title);
    }
  } catch {
    // The frame reports a server that does not answer.
    running = [];
  }
  isPolling = false;
  if (wasShown || running.length > 0) redraw();
}
setInterval(() => own.size + running.length > 0 && pollOperations(), FOLLOW_MS);

export const activity = (id, title, meter, detail, ...buttons) =>
  h("div.card.activity", { id }, h("div", h("b", title), meter, note(detail)), h("div.tools", buttons));

function cancel(operation) {
  return ask({
    title: `Stop: ${titleOf(operation)}`,
    text: /\/rollback(\?|$)/.test(operation.request)
      ? "The volume then cannot be used until you repeat the rollback."
      : "It ends as soon as it safely can.",
    verb: "Stop",
    isDangerous: true,
    submit: async () => follow(await send(["POST", `operations/${operation.id}/cancel`])),
  });
}

export function operationCards() {
  return running.map(operation => {
    const [{ id, done, total, started }, title] = [operation, titleOf(operation)];
    const upload = uploadState(operation);
    const detail = upload.detail ?? [total > 0 && `${bytes(done)} of ${bytes(total)}, `, "started ", relative(started)];
    const stop = hasRole("operator") && button("Stop", title, () => cancel(operation), ".action");
    return activity(
      `operation-${id}`,
      title,
      progress(title, done, total),
      [detail, operation.warnings.slice(-1).map(warning => h("p.problem", message(warning)))],
      upload.button,
      stop,
    );
  });
}
