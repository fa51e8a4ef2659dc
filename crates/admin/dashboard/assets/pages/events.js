// The page of the event log and the audit log.

import { now } from "../api.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { count, matches, number, sentence, showsLocalTime, wallClock } from "../format.js";
import { badge, card, filter, message, note, table } from "../ui.js";

const SEVERITIES = { info: ["idle", "Info"], warn: ["warn", "Warning"], err: ["bad", "Error"] };
const eventFilter = { log: "", text: "", severity: "", kind: "", age: "" };
/** The page asks for the log again and again, so it leaves the older records to `event list --audit`. */
const AUDIT_RECORDS_MAX = 1000;

const RESULT_TONES = { done: "good", started: "info", refused: "warn", "outcome unknown": "warn", failed: "bad" };
/** The audit records have the forms `ACTION: USER from ADDRESS: REQUEST: RESULT` and `ACTION: USER on HOST: done`. */
const WEB_CALLER = /: ((?:user \S+|token \S+|cluster password) from \S+): (?=[A-Z]+ \/)/;
const WEB_RESULT = /: (done|started|refused|outcome unknown|failed)(?=$|: |, \d+ times, )/;
const COMMAND_CALLER = /: (?=user )/;

/** Returns the parts around the only match. Null if a value in the record imitates it, which could put the blame on another user. */
function splitOnce(text, pattern) {
  const found = pattern.exec(text);
  if (!found || pattern.test(text.slice(found.index + 1))) return null;
  return { before: text.slice(0, found.index), match: found[1], after: text.slice(found.index + found[0].length) };
}

function parseRequest(text) {
  const caller = splitOnce(text, WEB_CALLER);
  const result = caller && splitOnce(caller.after, WEB_RESULT);
  if (!result) return null;
  return { action: caller.before, caller: caller.match, request: result.before, result: result.match, remark: result.after.slice(2) };
}

function parseCommand(text) {
  const parts = splitOnce(text, COMMAND_CALLER);
  const caller = parts?.after.match(/^(.+): done(?:, for \/volumes\/\S+)*$/)?.[1];
  return caller && { action: parts.before, caller: `${caller}, with a command`, result: "done" };
}

/** An event that is not clearly an audit record is shown as it is. */
function describe({ type, text }) {
  const record = (type === "web-request" && parseRequest(text)) || (type === "command" && parseCommand(text));
  if (!record) return message(text);
  const { action, caller, request, result, remark } = record;
  return [
    h("div", h("b", message(action)), " ", badge(RESULT_TONES[result], sentence(result))),
    h("div", `By ${caller}`),
    remark && note(message(remark)),
    request && h("details.note", h("summary", "Request"), h("code", request)),
  ];
}

export function eventTable(events, size) {
  const columns = [
    [showsLocalTime() ? "Local time" : "Time (UTC)", event => wallClock(event.time / 1e9), ".tight"],
    ["Severity", event => badge(...(SEVERITIES[event.severity] ?? ["idle", event.severity])), ".tight"],
    ["Message", describe],
    ["Kind", event => h("span.tag", event.type), ".tight"],
  ];
  return h("div.events", table("Events", columns, events, "No events match.", size));
}

function eventList({ events }) {
  const { text, severity, kind, age } = eventFilter;
  const isWanted = event =>
    matches(event.text, text) &&
    (!severity || severity.includes(event.severity)) &&
    (!kind || kind === event.type) &&
    (!age || now() - event.time / 1e9 <= Number(age));
  const kinds = [...new Set([kind, ...events.map(event => event.type)])].filter(Boolean).sort();
  const shown = events.filter(isWanted).reverse();
  const filters = [
    filter("Search", eventFilter, "text"),
    filter("Severity", eventFilter, "severity", [
      ["", "All severities"],
      ["warn err", "Warnings and errors"],
      ["err", "Errors"],
    ]),
    filter("Kind", eventFilter, "kind", [["", "All kinds"], ...kinds.map(name => [name, name])]),
    filter("Age", eventFilter, "age", [
      ["", "Any time"],
      ["3600", "Last hour"],
      ["86400", "Last day"],
      ["604800", "Last week"],
    ]),
  ];
  const isCut = eventFilter.log === "audit" && events.length === AUDIT_RECORDS_MAX;
  const title = `${number(shown.length)} of ${isCut ? "the latest " : ""}${count(events.length, "event")}`;
  return card(title, filters, eventTable(shown, 100));
}

function draw() {
  const logs = [
    ["", "Recent events"],
    ["audit", "Audit log"],
  ];
  const route = eventFilter.log === "audit" ? `v1/events?audit=true&lines=${AUDIT_RECORDS_MAX}` : "v1/events";
  return [h("div.tools", filter("Log", eventFilter, "log", logs)), show(use(route), eventList)];
}

export const eventsPage = { title: "Events", draw };
