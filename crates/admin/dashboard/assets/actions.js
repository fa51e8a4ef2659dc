// Buttons that change something. Each asks first, shows the equivalent command, and then calls the REST API.
//
// An action has the `title`, `text`, `content`, `fields` and `verb` of its dialog, and these keys. Functions get the fields' values.
//   request  returns the method, the route and the body; or `run` does the work itself
//   command  returns the subcommand and its arguments; `commandHost` is where it must run
//   each     items, for each of which `request` and `command` are called, with the item as their second argument
//   loses    the consequences; the user then has to type `confirm`. It may be a function.
//   caution  returns a warning that needs no confirmation
//   advise   gets the error of a refused request, and may return a sentence to add
//   check    runs just before the request, and throws if what the dialog has said no longer holds
//   done     the notice, or a function of the result; by default the server's message
//   next     instead of the notices, gets the result and the values once the dialog has closed
//
// A destructive `request` is previewed without the action's help. The dialog adds the server's loss to `loses`.

import { hasRole, isLoggedIn, session } from "./api.js";
import { startBatch } from "./batches.js";
import { ask, notify } from "./dialogs.js";
import { h } from "./dom.js";
import { logIn, send } from "./login.js";
import { follow, isOperation } from "./operations.js";
import { Previews } from "./previews.js";
import { alert, button, copyable } from "./ui.js";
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
  caution,
  advise,
  confirm = "yes",
  done,
  next,
  fields = [],
  ...dialog
}) {
  const required = fields.filter(field => field && !field.optional && !field.choices && field.type !== "checkbox");
  const previews = new Previews(({ confirmation, ...values }) => (request ? each.map(item => request(values, item)) : []));
  const equivalent = values => {
    const missing = required.filter(({ name }) => name in values && values[name] === undefined);
    const shown = { ...values, ...Object.fromEntries(missing.map(({ name }) => [name, name.toUpperCase()])) };
    return copyable(
      `Equivalent command${commandHost ? `, on ${commandHost}` : ""}`,
      each.map(item => commandLine(command(shown, item))).join("\n"),
    );
  };
  const preview = values => {
    const { progress, failure } = previews.of(values);
    const warnings = [caution?.(values), failure].filter(Boolean).map(text => alert("warn", text));
    return [progress && h("div.note", { "aria-busy": "true" }, progress), warnings, equivalent(values)];
  };
  const lossOf = values => [previews.of(values).loss, loses instanceof Function ? loses(values) : loses].filter(Boolean).join(" ");
  let outcome;
  const submit = async values => {
    const shown = previews.of(values);
    await check?.(values);
    if (run) return run(values);
    const requests = await previews.confirm(values, shown);
    if (each.length > 1)
      return startBatch(
        dialog.title,
        each.map((item, index) => ({ names: [item].flat(), request: requests[index] })),
      );
    const result = await send(requests[0]).catch(error => {
      const advice = advise?.(error);
      throw advice ? new Error(`${error.message}. ${advice}`) : error;
    });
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
  previews.abandon();
  if (hasSucceeded) dispatchEvent(new Event("acted"));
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
