// Passes the session to a new tab, and ends the sessions of all tabs together. It is stored nowhere else, so it leaves the browser
// with the last tab.

import { adoptSession, endSession, isLoggedIn, sessionSecret } from "./api.js";
import { reload } from "./dom.js";

// Only pages of the same scheme, host and port can join a channel. Below a path of a proxy, those may be other applications.
const channel = location.pathname === "/" ? new BroadcastChannel("pstorage-session") : null;

channel?.addEventListener("message", ({ data: { kind, secret } }) => {
  if (kind === "request" && isLoggedIn()) channel.postMessage({ kind: "session", secret: sessionSecret() });
  if (kind === "logout" && isLoggedIn()) endSession();
  if (kind === "session" && !isLoggedIn()) {
    adoptSession(secret);
    reload();
  }
});

export function askOtherTabs() {
  if (!isLoggedIn()) channel?.postMessage({ kind: "request" });
}

export function logOut() {
  channel?.postMessage({ kind: "logout" });
  return endSession();
}
