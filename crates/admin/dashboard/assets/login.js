// The dialog for logging in.

import { call, refreshSession, session, startSession } from "./api.js";
import { ask, notify } from "./dialogs.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";
import { button, empty } from "./ui.js";
import { commandLine } from "./values.js";

const isToken = secret => /^\s*pst_[0-9a-f]{64}\s*$/.test(secret);

/** Resolves to whether the user has logged in. */
export async function logIn() {
  try {
    await refreshSession();
  } catch (error) {
    return notify("bad", error.message);
  }
  if (!session.login_possible) {
    return notify("warn", "Logins from other hosts need TLS. Run `pstorage web expose` on the dashboard's host, or use an SSH tunnel.");
  }
  const shared = session.has_password ? "cluster password or token" : "token";
  const secret = { name: "secret", type: "password", autocomplete: "current-password" };
  const first = `To add a user, run \`${commandLine(["web user add NAME --role administrator"])}\` on a storage host.`;
  const named = [
    { name: "user", label: "User", required: false, autocomplete: "username", hint: `Leave it empty to log in with a ${shared}.` },
    { ...secret, label: "Password" },
  ];
  const credentials = ({ user, secret }) =>
    isToken(secret) || (!user && !session.has_password) ? { token: secret } : { user, password: secret };
  return ask({
    title: `Log in to ${session.cluster}`,
    fields: session.has_users ? named : [{ ...secret, label: sentence(shared), hint: first }],
    verb: "Log in",
    submit: values => startSession(credentials(values)),
  });
}

export const loginPrompt = text => h("div.prompt", empty(text), button("Log in", null, logIn, ".primary"));

/** Sends a request of the REST API, and asks for a login if the session has ended. */
export function send([method, route, body, preview]) {
  return call(method, `v2/${route}`, body, { preview }).catch(async error => {
    if (error.status !== 401) throw error;
    if (!(await logIn())) throw new Error("The session has ended, and nothing was changed. Log in again.");
    return call(method, `v2/${route}`, body, { preview });
  });
}
