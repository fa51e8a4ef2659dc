// Buttons that change something. Each asks first, shows the equivalent command, and then calls the REST API.
//
// An action has the `title`, `text`, `content`, `fields` and `verb` of its dialog, and these keys. Functions get the fields' values.
//   request  returns the method, the route and the body; or `run` does the work itself
//   command  returns the subcommand and its arguments; `commandHost` is where it must run
//   each     items, for each of which `request` and `command` are called, with the item as their second argument
//   loses    what is destroyed; the user then has to type `confirm`. It may be a function.
//   check    runs just before the request, and throws if what the dialog has said no longer holds
//   done     the notice, or a function of the result; by default the server's message
//   next     instead of the notices, gets the result and the values once the dialog has closed

import { hasRole, isLoggedIn, session } from "./api.js";
import { startBatch } from "./batches.js";
import { ask, notify } from "./dialogs.js";
import { h } from "./dom.js";
import { logIn, send } from "./login.js";
import { follow, isOperation } from "./operations.js";
import { button, copyable } from "./ui.js";
import { commandLine } from "./values.js";

/** One action is being prepared, so that a double click opens one dialog. */
let isPreparing = false;

export async function perform({
  request,
  run,
  check,
  command,
  commandHost,
  each = [undefined],
  loses,
  confirm,
  done,
  next,
  fields = [],
  ...dialog
}) {
  const required = fields.filter(field => field && !field.optional && !field.choices && field.type !== "checkbox");
  const preview = values => {
    const missing = required.filter(({ name }) => name in values && values[name] === undefined);
    const shown = { ...values, ...Object.fromEntries(missing.map(({ name }) => [name, name.toUpperCase()])) };
    return copyable(
      `Equivalent command${commandHost ? `, on ${commandHost}` : ""}`,
      each.map(item => commandLine(command(shown, item))).join("\n"),
    );
  };
  const lossOf = values => (loses instanceof Function ? loses(values) : loses);
  let outcome;
  const submit = async values => {
    await check?.(values);
    if (run) return run(values);
    if (each.length > 1)
      return startBatch(
        dialog.title,
        each.map(item => ({ names: [item].flat(), request: request(values, item) })),
      );
    const result = await send(request(values, each[0]));
    outcome = [result, values];
    if (isOperation(result)) return follow(result);
    if (next) return;
    // Further lines of a message suggest commands.
    notify("good", (done instanceof Function ? done(result, values) : done) ?? result.message.split("\n")[0]);
    result.warnings?.forEach(warning => notify("warn", warning));
  };
  const hasSucceeded = await ask({
    isDangerous: typeof loses === "string",
    ...dialog,

    fields: [
      ...fields,
      { name: "confirmation", when: values => Boolean(lossOf(values)), warning: lossOf, label: ["To confirm, type ", h("code", confirm)] },
    ],
    isReady: values => !lossOf(values) || values.confirmation === String(confirm).trim(),
    preview,
    submit,
  });
  // The progress is at the top of the page.
  if (hasSucceeded && (!outcome || isOperation(outcome[0]))) scrollTo(0, 0);
  if (hasSucceeded && outcome) await next?.(...outcome);
}

/** A user without the role gets no button. Before a login, the button asks for one. */
const buttonFor =
  role =>
  (text, subject, prepare, style = "") => {
    const onclick = async () => {
      if (isPreparing || (!isLoggedIn() && !(await logIn()))) return;
      if (!hasRole(role)) return notify("warn", `This needs the role ${role}.`);
      isPreparing = document.body.classList.toggle("busy", true);
      const action = await Promise.resolve()
        .then(prepare)
        .catch(error => notify("bad", error.message));
      isPreparing = document.body.classList.toggle("busy", false);
      if (action) await perform(action);
    };
    return (!session.user || hasRole(role)) && button(text, subject, onclick, `.action${style}`);
  };

/** `prepare` returns the action, or a promise of it. */
export const operatorButton = buttonFor("operator");
export const adminButton = buttonFor("administrator");

export const showSecret = (title, text, label, secret) => ask({ title, text, content: copyable(label, secret) });
