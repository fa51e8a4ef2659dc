// What the current page has asked the server for. Each part loads by itself, so a slow backup target holds up nothing else.

import { get, isLoggedIn, list } from "./api.js";
import { h, redraw } from "./dom.js";
import { loginPrompt } from "./login.js";
import { alert } from "./ui.js";

/** While a response is this late, the older one is not shown, so that old figures never pass for current ones. */
const LATE_MS = 15_000;
const RETRY_MS = 15_000;

const entries = new Map();

function refresh(entry) {
  entry.answered = fetchInto(entry);
}

async function fetchInto(entry) {
  // A browser makes only six requests to a server at a time.
  entry.request?.controller.abort();
  const request = (entry.request = { started: entry.request?.started ?? performance.now(), controller: new AbortController() });
  const result = await entry.load(request.controller.signal).then(
    value => ({ value }),
    error => ({ error }),
  );
  if (entry.request !== request) return;
  Object.assign(entry, { result, request: null, loaded: request.isOutdated ? -Infinity : performance.now() });
  redraw();
}

/** Returns `{ value }` or `{ error }`, or `{}` while loading. It is read again at each poll, or after `maxAgeMs`. */
export function use(route, { load = get, maxAgeMs = 0 } = {}) {
  if (!entries.has(route)) refresh(entries.set(route, { load: abort => load(route, abort), maxAgeMs, result: {} }).get(route));
  const entry = Object.assign(entries.get(route), { isUsed: true });
  return entry.request && entry.result.value && performance.now() - entry.request.started > LATE_MS ? {} : entry.result;
}

/** The same for a list of the REST API, which needs a login. */
export const useList = (route, maxAgeMs) => (isLoggedIn() ? use(`v2/${route}`, { load: list, maxAgeMs }) : { error: { status: 401 } });

/** Draws a value, or says why it is missing. */
export function show({ value, error }, draw) {
  if (error?.status === 401) return loginPrompt("This needs a login.");
  if (error) return alert("idle", error.message);
  return value === undefined ? h("p.empty", { "aria-busy": "true" }, "Loading…") : draw(value);
}

/** Forgets what has not been used since the last call. */
export function dropUnused() {
  for (const [route, entry] of entries) {
    if (!entry.isUsed && entries.delete(route)) entry.request?.controller.abort();
    entry.isUsed = false;
  }
}

/** Resolves when all routes but this one have their responses. */
export const othersAnswered = route => Promise.all([...entries].filter(([own]) => own !== route).map(([, entry]) => entry.answered));

export const dropAll = () => entries.clear();

/** With `force`, it supersedes the requests that are still waiting. `only` limits it to one route. */
export function refreshAll(force, only) {
  for (const [route, entry] of entries) {
    if (only && route !== only) continue;
    const maxAge = entry.result.error ? Math.min(entry.maxAgeMs, RETRY_MS) : entry.maxAgeMs;
    // The server keeps working on a slow request, so repeating it would only add to that.
    if (entry.request && entry.maxAgeMs > 0) entry.request.isOutdated ||= force;
    else if (force || (!entry.request && performance.now() - entry.loaded >= maxAge)) refresh(entry);
  }
}
