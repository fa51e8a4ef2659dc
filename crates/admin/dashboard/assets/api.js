// The client of the two JSON APIs, and the session, which is kept per tab. A route starts with its version, as in `v2/volumes`.

import { DESTRUCTIVE_ROUTES } from "./destructive-routes.js";

const KEY = "pstorage-session";
const READ_TIMEOUT_MS = 45_000;
const STATUS_TIMEOUT_MS = 12_000;
const ROLES = ["viewer", "operator", "administrator"];

/** The last response of `GET session`. */
export const session = {};
/** The server's clock minus the browser's, in seconds. */
let clockOffset = 0;

/** `status` is the HTTP status, or 0 if the server did not answer. `kind` is that of the REST API's error. */
class ApiError extends Error {
  constructor(status, message, kind) {
    super(message);
    this.status = status;
    this.kind = kind;
  }
}

/** A template tag that encodes the values in a path. A browser would resolve a value of dots, and so reach another route. */
export const path = (parts, ...values) =>
  String.raw({ raw: parts }, ...values.map(value => (/^\.\.?$/.test(value) ? `${value}%00` : encodeURIComponent(value))));

const DESTRUCTIVE = DESTRUCTIVE_ROUTES.map(line => new RegExp(`^${line.replace(/\{\w+\}/g, "[^/]+")}$`));

export function isDestructive(method, route) {
  const line = `${method} ${route.split("?")[0]}`;
  return DESTRUCTIVE.some(pattern => pattern.test(line));
}

const withParameter = (route, parameter) => `${route}${route.includes("?") ? "&" : "?"}${parameter}`;

/** `body` is a blob, or is sent as JSON. The signal `abort` ends a `GET`. A destructive request needs a `preview`, which the
 * dialog of an action gives it. */
export async function call(method, route, body, { abort, preview } = {}) {
  if (isDestructive(method, route) && !preview) throw new Error("This request can destroy something, but has had no preview.");
  const target = preview?.expect ? withParameter(route, path`expect=${preview.expect}`) : route;
  const [token, isData] = [sessionStorage.getItem(KEY), body instanceof Blob];
  const headers = {
    "Content-Type": isData ? "application/octet-stream" : "application/json",
    ...(token && { Authorization: `Bearer ${token}` }),
  };
  const limit = ["v1/session", "v1/status"].includes(route) ? STATUS_TIMEOUT_MS : READ_TIMEOUT_MS;
  const signal = method === "GET" ? AbortSignal.any([AbortSignal.timeout(limit), abort].filter(Boolean)) : undefined;
  let response, result;
  try {
    response = await fetch(`api/${target}`, { method, headers, signal, body: isData ? body : body && JSON.stringify(body) });
    result = response.status === 204 ? {} : await response.json();
  } catch {
    const effect = method === "GET" ? "" : ", so the outcome is unknown";
    const cause =
      response && !response.ok ? `A proxy has answered with HTTP status ${response.status}` : "The dashboard's server does not answer";
    throw new ApiError(0, `${cause}${effect}.`);
  }
  if (response.ok) return result;
  if (response.status === 401 && token && token === sessionStorage.getItem(KEY)) {
    sessionStorage.removeItem(KEY);
    if (method === "GET") return call(method, route, body, { abort });
  }
  throw new ApiError(response.status, result.error?.message ?? `HTTP status ${response.status}`, result.error?.kind);
}

export const get = (route, abort) => call("GET", route, undefined, { abort });

/** Returns the items on all pages of a list of the REST API. */
export async function list(route, abort) {
  let page = await get(route, abort);
  const { items } = page;
  while (page.next) {
    page = await get(withParameter(route, path`after=${page.next}`), abort);
    items.push(...page.items);
  }
  return items;
}

export const sessionSecret = () => sessionStorage.getItem(KEY);
export const adoptSession = secret => sessionStorage.setItem(KEY, secret);
export const isLoggedIn = () => sessionStorage.getItem(KEY) !== null;
/** The server enforces the roles. This only decides which buttons to show. */
export const hasRole = role => ROLES.indexOf(session.role) >= ROLES.indexOf(role);
/** By the server's clock, so that ages are right on a workstation whose clock is not. */
export const now = () => Date.now() / 1000 + clockOffset;

export async function refreshSession() {
  const token = sessionStorage.getItem(KEY);
  const current = await get("v1/session");
  if (token !== sessionStorage.getItem(KEY)) return refreshSession();
  Object.assign(session, current);
  clockOffset = current.time - Date.now() / 1000;
}

export async function startSession(credentials) {
  sessionStorage.setItem(KEY, (await call("POST", "v1/session", credentials)).token);
  await refreshSession();
}

export async function endSession() {
  const ended = call("DELETE", "v1/session").catch(() => {});
  // Meanwhile, the tab must not pass the session on.
  sessionStorage.clear();
  await ended;
  location.reload();
}
