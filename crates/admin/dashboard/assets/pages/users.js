// The dashboard's users, and the user's own password.

import { adminButton, perform } from "../actions.js";
import { hasRole, path, session, startSession } from "../api.js";
import { show, useList } from "../data.js";
import { notify } from "../dialogs.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { send } from "../login.js";
import { badge, button, card, empty, facts, menu, note, relative, table } from "../ui.js";

const ROLES = [
  ["viewer", "Viewer: changes nothing"],
  ["operator", "Operator: volumes, backups and services"],
  ["administrator", "Administrator: also hosts, settings and access"],
];
const PASSWORD_FIELDS = [
  { name: "password", label: "New password", type: "password" },
  { name: "again", label: "The password again", type: "password" },
];

export const roleField = value => ({ name: "role", label: "Role", choices: ROLES, value });
export const onlyForAdministrators = () => h("div.card", empty("Only administrators see who has access."));

function newPassword({ password, again }) {
  if (password !== again) throw new Error("The two passwords differ.");
  return password;
}

const add = () => ({
  title: "Add a user",
  text: "A user can log in to the dashboard of every storage host.",
  fields: [{ name: "name", label: "Name" }, roleField(session.has_users ? "viewer" : "administrator"), ...PASSWORD_FIELDS],
  verb: "Add",
  request: values => ["POST", "users", { name: values.name, role: values.role, password: newPassword(values) }],
  command: ({ name, role }) => ["web user add", name, "--role", role],
  done: (_, { name }) => `Added user ${name}.`,
});

function buttons({ name, role }) {
  const route = path`users/${name}`;
  const changeRole = () => ({
    title: `Change the role of ${name}`,
    text: "It applies at once, also to open sessions.",
    fields: [roleField(role)],
    verb: "Save",
    request: values => ["PATCH", route, values],
    command: values => ["web user set", name, "--role", values.role],
    done: `Changed the role of ${name}.`,
  });
  const setPassword = () => ({
    title: `Set the password of ${name}`,
    text: "The user's sessions end.",
    fields: PASSWORD_FIELDS,
    verb: "Save",
    request: values => ["PATCH", route, { password: newPassword(values) }],
    command: () => ["web user password", name],
    done: `Set the password of ${name}.`,
  });
  const remove = () => ({
    title: `Remove user ${name}`,
    loses: "The user's sessions end at once. Tokens and keys that the user has created stay valid.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["web user remove", name],
    done: `Removed user ${name}.`,
  });
  return [
    adminButton("Change role", name, changeRole),
    menu(name, adminButton("Set password", name, setPassword), adminButton("Remove", name, remove, ".destroy")),
  ];
}

function ownAccount() {
  const change = () =>
    perform({
      title: "Change your password",
      fields: [{ name: "old", label: "Present password", type: "password", autocomplete: "current-password" }, ...PASSWORD_FIELDS],
      verb: "Save",
      command: () => ["web user password", session.user_name],
      async run(values) {
        const [user, password] = [session.user_name, newPassword(values)];
        await send(["POST", "password", { old_password: values.old, password }]);
        notify("good", "Changed your password.");
        await startSession({ user, password }).catch(() => {});
      },
    });
  return card(
    "Your account",
    button("Change password", null, change),
    facts([
      ["User", session.user_name],
      ["Role", sentence(session.role)],
    ]),
  );
}

export function userCards() {
  const columns = [
    [
      "User",
      user => [
        h("b", user.name),
        user.locked && [" ", badge("warn", "Locked"), note("The cluster password has changed, so set a new password.")],
      ],
    ],
    ["Role", user => sentence(user.role), ".half"],
    ["Added", user => relative(user.created), ".half"],
    ["", buttons, ".actions"],
  ];
  const draw = all => table("Users", columns, all, "Give each person a user, so that the events say who has changed what.");
  const users = hasRole("administrator")
    ? card("Users", adminButton("Add user", null, add, ".primary"), show(useList("users"), draw))
    : onlyForAdministrators();
  return [session.user_name && ownAccount(), users];
}
