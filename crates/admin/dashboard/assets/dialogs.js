// The dialogs for logging in and for actions, and the notices about their results.

import * as api from "./api.js";
import { alert, button, h, message, reload } from "./ui.js";

const NOTICE_MS = 8000;

export function notify(tone, text) {
  const notice = alert(tone, text);
  notice.append(button("Close", null, () => notice.remove(), ".quiet"));
  document.getElementById("notices").append(notice);
  if (tone === "good") setTimeout(() => notice.remove(), NOTICE_MS);
}

function field({ name, label, hint, choices, ...attributes }) {
  const control = choices
    ? h("select", { name }, choices.map(([value, text]) => h("option", { value }, text)))
    : h("input", { name, required: true, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
  return h("label", h("span", label), control, hint && h("small", message(hint)));
}

/** Shows a form until `submit` has succeeded or the user cancels. Resolves to whether it has succeeded. */
export function ask({ title, text, content, fields = [], verb, isDangerous, submit }) {
  const problem = h("div", { role: "alert" });
  const confirm = h(isDangerous ? "button.danger" : "button.primary", { type: "submit" }, verb);
  const cancel = button("Cancel", null, () => dialog.close());
  const onsubmit = async event => {
    event.preventDefault();
    // The keyboards of phones add a space after a word.
    const trim = ([name, value]) => [name, name === "secret" ? value : value.trim()];
    const values = [...new FormData(event.target)].map(trim).filter(([, value]) => value !== "");
    problem.replaceChildren();
    [confirm.disabled, confirm.textContent, cancel.textContent] = [true, "Working…", "Hide"];
    try {
      await submit(Object.fromEntries(values));
      dialog.close("done");
    } catch (error) {
      if (dialog.open) problem.append(alert("bad", error.message));
      else notify("bad", `${title}: ${error.message}`);
    }
    [confirm.disabled, confirm.textContent, cancel.textContent] = [false, verb, "Cancel"];
    reload();
  };
  const heading = h("h2", title);
  const form = h("form", { onsubmit }, heading, text && h("p", message(text)), content, fields.map(field), problem, h("footer", cancel, confirm));
  const dialog = h("dialog", { "aria-label": title }, form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise(resolve =>
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "done");
    }),
  );
}

export async function logIn() {
  let session;
  try {
    session = await api.get("session");
  } catch (error) {
    return notify("bad", error.message);
  }
  if (!session.login_possible) {
    return notify("warn", "Logins from other hosts need TLS. Start `pstorage web` with `--tls-cert`, or use an SSH tunnel.");
  }
  const label = session.has_password ? "Cluster password or token" : "Token";
  const hint = `To get a token, run \`pstorage -c ${session.cluster} web token create NAME\` on the dashboard's host.`;
  const isToken = secret => !session.has_password || /^\s*pst_[0-9a-f]{64}\s*$/.test(secret);
  return ask({
    title: `Log in to ${session.cluster}`,
    fields: [{ name: "secret", label, hint, type: "password", autocomplete: "current-password" }],
    verb: "Log in",
    submit: ({ secret }) => api.logIn(isToken(secret) ? { token: secret } : { password: secret }),
  });
}

/** Returns a click handler that asks for a login and a confirmation, and sends the fields and `body` to `route`.
 * With `next`, that gets the result and the fields once the dialog has closed, instead of a notice. */
export const action = ({ method = "POST", route, body, done, next, ...dialog }) => async () => {
  if (!api.isLoggedIn() && !(await logIn())) return;
  let outcome;
  const submit = async fields => {
    const values = { ...fields, ...body };
    const result = await api.call(method, route, values).catch(async error => {
      if (error.status !== 401) throw error;
      if (!(await logIn())) throw new Error("The session has ended, and nothing was changed. Log in again.");
      return api.call(method, route, values);
    });
    outcome = [result, values];
    // Further lines suggest commands.
    if (!next) notify("good", done ?? result.message.split("\n")[0]);
    result.warnings.forEach(warning => notify("warn", warning));
  };
  if ((await ask({ ...dialog, submit })) && outcome) await next?.(...outcome);
};
