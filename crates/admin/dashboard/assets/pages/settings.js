// The page of the cluster's settings, with tabs for notifications and for access.

import { adminButton } from "../actions.js";
import { path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { matches } from "../format.js";
import { card, filter, message, note, table, tabs } from "../ui.js";
import { keyCards } from "./keys.js";
import { notificationCard } from "./notifications.js";
import { userCards } from "./users.js";

const view = { setting: "" };

function buttons({ name, value, default: usual, is_default: isDefault, description, choices }) {
  const route = path`settings/${name}`;
  const change = () => ({
    title: `Change ${name}`,
    text: description,
    fields: [
      {
        name: "value",
        label: "Value",
        value,
        choices: choices?.length ? choices : null,
        hint: `The default is \`${usual}\`. All servers apply a change within seconds.`,
      },
    ],
    verb: "Save",
    request: values => ["PUT", route, values],
    command: values => ["config set", `${name}=${values.value}`],
    done: `Changed ${name}.`,
  });
  const reset = () => ({
    title: `Reset ${name}`,
    text: `It returns from \`${value}\` to its default, \`${usual}\`.`,
    verb: "Reset",
    request: () => ["DELETE", route],
    command: () => ["config set", `${name}=`],
    done: `Reset ${name}.`,
  });
  return [!isDefault && adminButton("Reset", name, reset, ".quiet"), adminButton("Change", name, change)];
}

function clusterSettings() {
  const columns = [
    ["Setting", setting => [h("b", setting.name), note(message(setting.description))]],
    ["Value", setting => (setting.is_default ? setting.value : [h("b", setting.value), note(`default: ${setting.default}`)]), ".medium"],
    ["", buttons, ".actions"],
  ];
  const isFound = setting => matches(`${setting.name} ${setting.description}`, view.setting);
  const draw = all =>
    table(
      "Settings",
      columns,
      all.filter(isFound).sort((a, b) => a.is_default - b.is_default),
      "No setting matches.",
      100,
    );
  return card("Settings of the cluster", filter("Find a setting", view, "setting"), show(useList("settings"), draw));
}

const TABS = {
  cluster: ["Cluster", clusterSettings],
  notifications: ["Notifications", notificationCard],
  users: ["Users", userCards],
  keys: ["Tokens and keys", keyCards],
};

export const settingsPage = {
  title: "Settings",
  needsLeader: true,
  needsLogin: true,
  draw(_, wanted) {
    const current = Object.hasOwn(TABS, wanted) ? wanted : "cluster";
    const links = Object.entries(TABS).map(([name, [text]]) => [`#/settings/${name}`, text]);
    return [tabs("Settings", `#/settings/${current}`, links), TABS[current][1]()];
  },
};
