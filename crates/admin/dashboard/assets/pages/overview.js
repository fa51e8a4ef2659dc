// The first page: is the data safe, is it available, what to do next; then capacity and load.

import { chart, loadCharts } from "../charts.js";
import { use } from "../data.js";
import { h } from "../dom.js";
import { bytes, count, duration, number, sentence, short, sum } from "../format.js";
import { alert, bar, card, empty, icon, message, note, usageTone } from "../ui.js";
import { eventTable } from "./events.js";

/** The tone, name and summary of each level of `status`. */
export const LEVELS = {
  healthy: ["good", "Healthy", "The cluster is healthy."],
  warning: ["warn", "Warning", "The cluster works, but needs attention."],
  degraded: ["warn", "Degraded", "The cluster is degraded."],
  critical: ["bad", "Critical", "Data is unavailable or at risk."],
};
/** The page that shows more about a warning, by its code. */
const RELATED_PAGES = [
  [/^(host-|cs-|mds-|node-|too-few-cs|maintenance|no-quorum|cut-off|path-|space-low|full|waiting-for-space|outgrown)/, "hosts", "the hosts"],
  [/^domains-not-strict/, "settings", "the settings"],
  [/^site-/, "hosts", "the sites"],
  [/^backup-/, "backups", "the backups"],
  [/^mirror-/, "mirrors", "the mirrors"],
  [/^volume-/, "volumes", "the volumes"],
  [/^ha-/, "ha", "the resources"],
  [/^(paused|failing|no-placement|no-shard-placement|stripes-degraded)/, "jobs", "the jobs"],
  [/^(lost|encoding-failed)$/, "events", "the events"],
];
const WARNINGS_PER_CODE_MAX = 2;
const period = { range: "15m", choices: ["15m", "1h", "1d", "7d", "30d"] };

function answer(question, tone, headline, detail) {
  return h(`section.card.answer.${tone}`, h("h2", question), h("p.headline", icon(tone), sentence(headline)), detail);
}

/** Splits a verdict such as `yes; all chunks have their replicas` into its answer and its reason. */
function split(verdict) {
  const [, headline, reason] = verdict.match(/^(yes(?=,)|[^;:]*)[;:,]? ?(.*)$/s);
  return [headline, reason && h("p", message(`${reason}.`))];
}

function safety({ safe, report, erasure_coding: coding }) {
  const hasAllShards = !coding || coding.stripes.healthy === coding.stripes.total;
  const isWhole = report && hasAllShards && report.healthy === report.chunks && report.single === 0 && report.norm > 1;
  const tone = safe.startsWith("no") ? "bad" : safe.startsWith("unknown") ? "idle" : isWhole ? "good" : "warn";
  const [headline, reason] = split(safe);
  return answer(
    "Is my data safe?",
    tone,
    headline,
    report?.chunks === 0 && !coding?.stripes.total && isWhole ? h("p", "No chunks are stored yet.") : reason,
  );
}

function availability({ available }) {
  const [headline, reason] = split(available);
  return answer("Is it available?", available === "yes" ? "good" : "bad", headline, reason || h("p", "Data can be read and written."));
}

function nextSteps({ warnings, level, healthy }) {
  const question = "What should I do next?";
  if (!warnings.length) {
    if (healthy) return answer(question, "good", "Nothing", h("p", "There are no warnings."));
    return answer(
      question,
      LEVELS[level][0],
      "Watch the repair",
      h("p", h("a", { href: "#/jobs" }, "Background jobs"), " shows its progress."),
    );
  }
  const consequences = cause => {
    const own = warnings.filter(warning => warnings[warning.cause] === cause);
    return (
      own.length > 0 &&
      h(
        "details",
        h("summary", "Consequences"),
        own.map(warning => h("p", message(`${warning.message}.`))),
      )
    );
  };
  const causes = warnings.filter(warning => warning.cause === null);
  const step = ([code, all]) => {
    const [, page, name] = RELATED_PAGES.find(([pattern]) => pattern.test(code)) ?? [];
    const shown = all.slice(0, WARNINGS_PER_CODE_MAX).map(warning => [h("p", message(`${warning.message}.`)), consequences(warning)]);
    const rest = all.length > shown.length && note(`and ${all.length - shown.length} more of this kind`);
    return h("li", shown, h("div", rest, page && h("a", { href: `#/${page}` }, `Show ${name}`), h("span.tag", code)));
  };
  const headline = { critical: "Act now", degraded: "Act soon" }[level] ?? "Check the warnings";
  return answer(question, LEVELS[level][0], headline, h("ol", [...Map.groupBy(causes, warning => warning.code)].map(step)));
}

function tiles({ report, coordination, volumes, ha }) {
  const tile = (page, title, value, detail, tone) =>
    h("a.card.tile", { href: `#/${page}` }, h("span", title), h(`b${tone ? `.${tone}` : ""}`, value), h("small", detail));
  const share = (page, title, items, isUp, word) => {
    const up = items.filter(isUp).length;
    return items.length > 0 && tile(page, title, `${up} of ${items.length}`, word, up < items.length && "bad");
  };
  const wanted = (ha?.resources ?? []).filter(resource => resource.state !== "stopped");
  return h(
    "div.tiles",
    share("hosts", "Disks", report.cs, server => server.alive && server.state !== "failed", "working"),
    share("hosts", "Metadata servers", report.mds, server => server.alive, "responding"),
    share("hosts", "Nodes", coordination?.nodes ?? [], node => node.state === "online", "online"),
    share("ha", "HA resources", wanted, resource => resource.state === "running", "running"),
    volumes && tile("volumes", "Volumes", number(volumes.count), `${number(volumes.attached)} attached`),
    tile("hosts", "Clients", number(report.sessions), "with a session"),
  );
}

function trend(history) {
  if (!history?.trend) return "A forecast needs six hours of measurements.";
  const { seconds, bytes_per_day: rate, days_until_full: days } = history.trend;
  const change = `${rate < 0 ? "Shrinking" : "Growing"} by ${bytes(Math.abs(rate))} a day over the last ${duration(seconds)}.`;
  if (rate === 0) return `No change over the last ${duration(seconds)}.`;
  return days === null || days > 3 * 365 ? change : `${change} At this rate it is full in about ${duration(days * 86_400)}.`;
}

function provisioning({ provisioned, total }) {
  const size = `Written in full, the volumes and files would take ${bytes(provisioned)}`;
  if (provisioned <= total) return h("p", `${size}, which fits.`);
  return alert("info", `${size}, which is ${short(provisioned / total)} times the capacity. Add disks before the guests fill the cluster.`);
}

function capacity({ space, report }, history) {
  const { free, used, total, provisioned } = space;
  const share = total ? used / total : 0;
  const isPartial = report.cs.some(server => !server.alive);
  const figures = total
    ? [
        h("p.figure", h("b", bytes(used)), ` of ${bytes(total)} used (${space.percent_used} %), ${bytes(free)} free`),
        bar([[usageTone(share), share]]),
        provisioned !== null && [provisioning(space), note(`Background work leaves the last ${bytes(space.guest_reserve)} to guests.`)],
      ]
    : h("p.figure", h("b", "Unknown"), " while too few chunk servers are running");
  return card(
    "Capacity",
    note(space.has_fewer_replicas ? "new data gets fewer replicas" : `for files with ${count(report.norm, "replica")}`),
    figures,
    note(isPartial ? "The trend pauses while chunk servers are down." : trend(history)),
    history && chart(history, { title: "used space", series: [["used", "Used"]], format: bytes, floor: 2 ** 20, base: 1024 }),
  );
}

const stateRow = ([tone, name, chunks, meaning]) => h("li", h(`span.key.${tone}`, name), h("span.note", meaning), h("b", number(chunks)));

function redundancy({ report: r, failures, space }) {
  const states = [
    ["good", "Healthy", r.healthy, "have all their replicas"],
    ["info", "Standby", r.standby, "wait for a server to return"],
    ["warn", "Degraded", r.degraded, "lack replicas"],
    ["bad", "Blocked", r.blocked, "cannot be written"],
  ];
  return card(
    "Redundancy",
    note(`a write needs ${r.min} of ${count(r.norm, "replica")}`),
    h(
      "p.figure",
      h("b", number(r.chunks)),
      ` chunk${r.chunks === 1 ? "" : "s"}, in ${bytes(sum(r.cs, server => server.allocated))} on disk`,
    ),
    bar(states.map(([tone, , chunks]) => [tone, chunks / r.chunks])),
    h("ul.states", states.map(stateRow)),
    failures && (failures.single_points.length ? alert("warn", `${failures.summary}.`) : note(message(`${failures.summary}.`))),
    space.rebuild_summary && note(message(`${space.rebuild_summary}.`)),
  );
}

function erasureCoding({ stripes, schemes, survives, content_bytes: content, stored_bytes: stored, saved_bytes: saved }) {
  const states = [
    ["good", "Healthy", stripes.healthy, "have all their shards"],
    ["info", "Standby", stripes.standby, "wait for a server to return"],
    ["warn", "Degraded", stripes.degraded, "lack shards"],
    ["warn", "Urgent", stripes.urgent, "have no shard to spare"],
    ["bad", "Unreadable", stripes.unreadable, "have too few shards"],
  ];
  if (!stripes.total) return card("Erasure coding", null, empty("No chunk is encoded yet."));
  return card(
    "Erasure coding",
    note(Object.keys(schemes).join(", ")),
    h("p.figure", h("b", bytes(saved)), ` saved: ${bytes(content)} in ${count(stripes.total, "stripe")}, ${bytes(stored)} on disk`),
    bar(states.map(([tone, , chunks]) => [tone, chunks / stripes.total])),
    h("ul.states", states.map(stateRow)),
    !stripes.unreadable && note(`The weakest stripe survives ${survives ? count(survives, "more failure") : "no further failure"}.`),
  );
}

export const overviewPage = {
  title: "Overview",
  draw(status) {
    const history = use(`v1/history?range=${period.range}`);
    return [
      h(status.warnings.length ? "div.answers.steps" : "div.answers", safety(status), availability(status), nextSteps(status)),
      status.quorum && [tiles(status), h("div.columns.two", capacity(status, history.value), redundancy(status))],
      status.erasure_coding && erasureCoding(status.erasure_coding),
      loadCharts("Load of all clients", history, period),
      status.quorum &&
        card("Latest events", h("a", { href: "#/events" }, "All events"), eventTable(status.report.events.slice(-5).reverse())),
    ];
  },
};
