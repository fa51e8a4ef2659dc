// Forms in dialogs, and the notices about their results.

import { h, reload, update } from "./dom.js";
import { alert, button, message } from "./ui.js";

const NOTICE_MS = 8000;
const NOTICES_MAX = 4;

let lastId = 0;

// On a phone, Back is the usual way out of a form. A dialog that only informs may show a secret, and stays.
addEventListener("hashchange", () => document.querySelectorAll("dialog:has([type=submit])").forEach(dialog => dialog.close()));

/** A notice of success goes by itself, unless it `stays` because the user may have looked away. */
export function notify(tone, text, { stays } = {}) {
  const [notice, all] = [alert(tone, text), document.getElementById("notices")];
  notice.append(button("Close", null, () => notice.remove(), ".quiet"));
  all.append(notice);
  if (all.children.length > NOTICES_MAX) (all.querySelector(".good") ?? all.firstChild).remove();
  if (tone === "good" && !stays) setTimeout(() => notice.remove(), NOTICE_MS);
}

/** `choices` makes a menu, of values or of pairs of a value and its text. `suggestions` only offer values. */
function control({ choices, suggestions, optional, ...attributes }) {
  const { type, value, id } = attributes;
  if (choices) {
    const pairs = choices.map(choice => (Array.isArray(choice) ? choice : [choice, choice]));
    return h(
      "select",
      { ...attributes, value: null },
      pairs.map(([own, text]) => h("option", { value: own, selected: own === value }, text)),
    );
  }
  if (type === "checkbox") return h("input", attributes);
  const typing = {
    required: !optional,
    autocomplete: type === "password" ? "new-password" : "off",
    autocapitalize: "off",
    spellcheck: "false",
  };
  if (type === "lines") return h("textarea", { ...typing, ...attributes, type: null, value: null }, value);
  const offers =
    suggestions &&
    h(
      "datalist",
      { id: `${id}-list` },
      suggestions.map(own => h("option", { value: own })),
    );
  return [h("input", { ...typing, list: offers?.id, ...attributes }), offers];
}

function field({ label, hint, when, warning, sentAs, ...rest }) {
  const id = `field-${++lastId}`;
  return h(
    rest.type === "checkbox" ? "div.field.check" : "div.field",
    warning && h("div.warning", { id: `${id}-hint` }),
    h("label", { for: id }, label, rest.optional && h("span.note", " (optional)")),
    control({ id, "aria-describedby": hint || warning ? `${id}-hint` : null, ...rest }),
    hint && h("small", { id: `${id}-hint` }, message(hint)),
  );
}

function valueOf(input) {
  if (input.type === "checkbox") return input.checked;
  if (input.type === "file") return input.files[0];
  // The keyboards of phones add a space after a word.
  return (input.type === "password" ? input.value : input.value.trim()) || undefined;
}

/** The API names a value by its place in the request. A field's `sentAs` is its name there, if that differs. */
function withLabels(text, fields) {
  return text.replace(/^invalid `(?:\w+\.)?(\w+)[^`]*` in the (?:body|path|query)/, (_, key) => {
    const field = fields.find(({ name, sentAs = name }) => sentAs === key);
    return field ? `"${field.label}" is invalid` : `Invalid ${key.replaceAll("_", " ")}`;
  });
}

/** Shows a form until `submit` has succeeded or the user cancels. Resolves to whether it has succeeded.
 *
 * A field with `when` is shown only while that holds for the values of the fields before it, and its `warning` gets them too.
 * `preview` draws what follows from the values, and `isReady` says whether they may be submitted. Without `submit`, the dialog only informs. */
export function ask({ title, text, content, fields = [], preview, isReady, verb, isDangerous, submit }) {
  const all = fields.filter(Boolean).map(own => ({ ...own, element: field(own) }));
  const [problem, previewed] = [h("div", { role: "alert" }), h("div.page")];
  const confirm = h(isDangerous ? "button.danger" : "button.primary", { type: "submit" }, verb);
  const cancel = button(submit ? "Cancel" : "Close", null, () => dialog.close());
  let isWorking = false;
  const read = () => {
    const values = {};
    for (const { name, when, warning, element } of all) {
      const input = element.querySelector("[name]");
      element.hidden = input.disabled = when ? !when(values) : false;
      if (!input.disabled && warning) update(element.firstChild, h("div", alert("warn", warning(values))));
      if (!input.disabled) values[name] = valueOf(input);
    }
    update(previewed, h("div", preview?.(values)));
    confirm.setAttribute("aria-disabled", isWorking || isReady?.(values) === false);
    return values;
  };
  const setWorking = value => {
    [isWorking, confirm.textContent, cancel.textContent] = value ? [true, "Working…", "Hide"] : [false, verb, "Cancel"];
    read();
  };
  let finish;
  const onsubmit = async event => {
    event.preventDefault();
    const values = read();
    if (!submit || confirm.getAttribute("aria-disabled") === "true") return;
    problem.replaceChildren();
    setWorking(true);
    try {
      await submit(values);
      finish(true);
    } catch (error) {
      setWorking(false);
      const cause = withLabels(error.message, all);
      problem.append(alert("bad", cause));
      problem.scrollIntoView({ block: "center" });
      if (dialog.open) return;
      notify("bad", `${title}: ${cause}`);
      finish(false);
    } finally {
      reload();
    }
  };
  const parts = [h("h2", title), text && h("p", message(text)), content, all.map(own => own.element), previewed, problem];
  const dialog = h(
    "dialog",
    { "aria-label": title },
    h("form", { onsubmit, oninput: read }, parts, h("footer", cancel, submit && confirm)),
  );
  read();
  document.body.append(dialog);
  dialog.showModal();
  // What follows from the values may come from the server.
  addEventListener("redraw", read);
  const first = dialog.querySelector("[name]:enabled:not([type=checkbox])") ?? (isDangerous || !submit ? cancel : confirm);
  first.focus();
  first.select?.();
  return new Promise(resolve => {
    finish = hasSucceeded => {
      removeEventListener("redraw", read);
      dialog.close();
      dialog.remove();
      resolve(hasSucceeded);
    };
    // A hidden dialog still delivers its result, which may be a secret that is shown only once.
    dialog.addEventListener("close", () => (isWorking ? dialog.remove() : finish(false)));
  });
}
