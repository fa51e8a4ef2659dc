// The page of the event log and the audit log.

import { now } from "../api.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { count, matches, number, utc } from "../format.js";
import { badge, card, filter, message, table } from "../ui.js";

const SEVERITIES = { info: ["idle", "Info"], warn: ["warn", "Warning"], err: ["bad", "Error"] };
const eventFilter = { log: "", text: "", severity: "", kind: "", age: "" };
/** The page asks for the log again and again, so it leaves the older records to `event list --audit`. */
const AUDIT_RECORDS_MAX = 1000;

export function eventTable(events, size) {
  const columns = [
    ["Time (UTC)", event => utc(event.time / 1e9), ".tight"],
    ["Severity", event => badge(...(SEVERITIES[event.severity] ?? ["idle", event.severity])), ".tight"],
    ["Message", event => message(event.text)],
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
