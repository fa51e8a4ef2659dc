// The client of the JSON API. The session's token is kept per tab.

const KEY = "pstorage-session";
const READ_TIMEOUT_MS = 45_000;
const STATUS_TIMEOUT_MS = 12_000;

/** `status` is the HTTP status, or 0 if the server did not answer. */
export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** A template tag that encodes the values in a path. */
export const path = (parts, ...values) => String.raw({ raw: parts }, ...values.map(encodeURIComponent));

export async function call(method, route, body) {
  const token = sessionStorage.getItem(KEY);
  const headers = { "Content-Type": "application/json", ...(token && { Authorization: `Bearer ${token}` }) };
  const limit = ["session", "status"].includes(route) ? STATUS_TIMEOUT_MS : READ_TIMEOUT_MS;
  const signal = method === "GET" ? AbortSignal.timeout(limit) : undefined;
  let response, result;
  try {
    response = await fetch(`api/v1/${route}`, { method, headers, signal, body: body && JSON.stringify(body) });
    result = await response.json();
  } catch {
    const effect = method === "GET" ? "" : ", so the outcome is unknown";
    throw new ApiError(0, `The dashboard's server does not answer${effect}.`);
  }
  if (response.ok) return result;
  if (response.status === 401 && token && token === sessionStorage.getItem(KEY)) {
    sessionStorage.removeItem(KEY);
    if (method === "GET") return call(method, route);
  }
  throw new ApiError(response.status, result.error?.message ?? `HTTP status ${response.status}`);
}

export const get = route => call("GET", route);
export const isLoggedIn = () => sessionStorage.getItem(KEY) !== null;

export async function logIn(credentials) {
  sessionStorage.setItem(KEY, (await call("POST", "session", credentials)).token);
}

export async function logOut() {
  await call("DELETE", "session").catch(() => {});
  sessionStorage.removeItem(KEY);
}
