// An action on many volumes, as one request after the other. After a reload it waits, because the user may have reloaded to stop it.

import { call, get, isLoggedIn } from "./api.js";
import { notify } from "./dialogs.js";
import { h, redraw, reload } from "./dom.js";
import { number, sum } from "./format.js";
import { logIn } from "./login.js";
import { activity, isOperation } from "./operations.js";
import { button, message, progress } from "./ui.js";

const KEY = "pstorage-batch";
const FAILURES_SHOWN = 20;
/** With these statuses, the remaining requests would fail too. */
const PAUSING = [0, 401, 503, 504];

let batch = JSON.parse(sessionStorage.getItem(KEY));
let isRunning = false;

const volumesIn = steps => sum(steps, step => step.names.length);

function store(value) {
  batch = value;
  sessionStorage.setItem(KEY, JSON.stringify(batch));
  redraw();
}

async function sendAndWait([method, route, body, preview]) {
  let result = await call(method, `v2/${route}`, body, { preview });
  while (isOperation(result) && result.state === "running") result = await get(`v2/operations/${result.id}?wait=20`);
  return result;
}

async function run() {
  if (isRunning || (!isLoggedIn() && !(await logIn()))) return;
  const own = batch;
  isRunning = true;
  while (isRunning && batch === own && own.left.length > 0) {
    // Only the user repeats a request, so one that a reload interrupts stays in the list of failures.
    const step = { ...own.left.shift(), cause: "the outcome is unknown, because the page was reloaded" };
    own.failures.push(step);
    store(own);
    const { error, warnings = [] } = await sendAndWait(step.request).catch(error => ({ error }));
    own.warnings = [...new Set([...own.warnings, ...warnings])].slice(0, FAILURES_SHOWN);
    if (error) step.cause = error.message;
    else own.failures.pop();
    isRunning = !PAUSING.includes(error?.status);
  }
  isRunning = false;
  const isComplete = batch === own && own.left.length + own.failures.length + own.warnings.length === 0;
  if (isComplete) notify("good", `${own.title}: done.`);
  store(isComplete ? null : batch);
  reload();
}

/** Each step has the `names` of its volumes, and a `request`. */
export function startBatch(title, steps) {
  if (isRunning || batch?.left.length) throw new Error("Another action on several volumes has not ended. Wait for it, or stop it.");
  store({ title, total: volumesIn(steps), left: steps, failures: [], warnings: [] });
  run();
}

export function batchCard() {
  if (!batch) return null;
  const { title, total, left } = batch;
  const succeeded = total - volumesIn([...left, ...batch.failures]);
  const failures = isRunning ? batch.failures.slice(0, -1) : batch.failures;
  const isPaused = !isRunning && left.length > 0;
  const detail = [
    `${number(succeeded)} of ${number(total)} done${failures.length ? `, ${number(volumesIn(failures))} failed` : ""}${isPaused ? ", paused" : ""}`,
    failures.slice(-FAILURES_SHOWN).map(({ names, cause }) => h("p.problem", `${names.join(", ")}: `, message(cause))),
    batch.warnings.map(warning => h("p", message(warning))),
  ];
  const retry = !isRunning && !isPaused && failures.length > 0 && button("Try again", title, () => startBatch(title, failures));
  const end = button(isRunning || isPaused ? "Stop" : "Close", title, () => store(null));
  return activity(
    "batch",
    title,
    progress(title, succeeded, total),
    detail,
    isPaused && button("Continue", title, run, ".primary"),
    retry,
    end,
  );
}
