// The channels to which the cluster reports changes of its health.

import { adminButton } from "../actions.js";
import { list, path } from "../api.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { alert, badge, card, message, note, relative, table } from "../ui.js";
import { option, parseList, requireNew } from "../values.js";

const THRESHOLDS = { warning: "Warnings and worse", critical: "Only critical problems" };

const isWebhook = ({ kind }) => kind === "webhook";
const isMail = ({ kind }) => kind === "email";

async function add() {
  const existing = await list("v2/notification-channels");
  const destination = ({ kind, url, authorization, to, from, server, security, user, password }) =>
    kind === "webhook" ? { webhook: { url, authorization } } : { email: { to: parseList(to), from, server, security, user, password } };
  const words = ({ kind, url, authorization, to, from, server, security, user }) =>
    kind === "webhook"
      ? ["--webhook", url, authorization && ["--authorization-file", "FILE"]]
      : [option("--email", parseList(to)), "--from", from, "--smtp", server, "--security", security, option("--user", user)];
  return {
    title: "Add a notification channel",
    fields: [
      { name: "name", label: "Name" },
      {
        name: "kind",
        label: "Kind",
        choices: [
          ["webhook", "Webhook"],
          ["email", "E-mail"],
        ],
      },
      {
        name: "url",
        label: "URL",
        type: "url",
        when: isWebhook,
        hint: "It gets JSON, with the text in the keys that chat services expect.",
      },
      { name: "authorization", label: "Authorization header", type: "password", optional: true, when: isWebhook },
      { name: "to", label: "Recipients", when: isMail, hint: "Separated by commas." },
      { name: "from", label: "Sender", when: isMail },
      { name: "server", label: "SMTP server", when: isMail, hint: "HOST or HOST:PORT." },
      {
        name: "security",
        label: "Encryption",
        when: isMail,
        choices: [
          ["starttls", "STARTTLS"],
          ["tls", "TLS"],
          ["none", "None"],
        ],
      },
      { name: "user", label: "SMTP user", optional: true, when: isMail },
      { name: "password", label: "SMTP password", type: "password", when: ({ user }) => Boolean(user) },
      { name: "level", label: "Report", choices: Object.entries(THRESHOLDS) },
    ],
    verb: "Add",
    request: values => [
      "PUT",
      path`notification-channels/${requireNew(values.name, existing)}`,
      { level: values.level, ...destination(values) },
    ],
    command: values => ["notify add", values.name, words(values), "--level", values.level],
    done: (_, { name }) => `Added channel ${name}. Send a test to check it.`,
  };
}

function buttons({ name, destination }) {
  const route = path`notification-channels/${name}`;
  const test = () => ({
    title: `Test channel ${name}`,
    text: `This host sends a test message to ${destination}.`,
    verb: "Send",
    request: () => ["POST", `${route}/test`],
    command: () => ["notify test", name],
  });
  const remove = () => ({
    title: `Remove channel ${name}`,
    loses: `Problems are no longer reported to ${destination}, and the cluster forgets the channel's credentials.`,
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["notify remove", name],
    done: `Removed channel ${name}.`,
  });
  return [adminButton("Send a test", name, test), adminButton("Remove", name, remove, ".destroy")];
}

export function notificationCard() {
  const delivery = ({ last_sent: time, last_error: error }) =>
    error ? [badge("bad", "Failing"), note(message(error))] : time ? relative(time) : "None yet";
  const columns = [
    ["Channel", channel => [h("b", channel.name), note(isMail(channel) ? "e-mail" : "webhook")]],
    ["Destination", channel => channel.destination],
    ["Reports", channel => THRESHOLDS[channel.level] ?? channel.level, ".half"],
    ["Last notification", delivery, ".half"],
    ["", buttons, ".actions"],
  ];
  const draw = ({ items: all, warnings }) => [
    h(
      "div.page",
      warnings.map(warning => alert("warn", warning)),
    ),
    table("Channels", columns, all, "Add a channel to get a webhook or an e-mail when the health changes or a backup is overdue."),
  ];
  return card("Notification channels", adminButton("Add channel", null, add, ".primary"), show(use("v2/notification-channels"), draw));
}
