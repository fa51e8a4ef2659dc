// The pages about the cluster itself: hosts and disks, background jobs, and events.

import { get, path } from "./api.js";
import { action } from "./dialogs.js";
import { addHostButton, devices, replaceButton, smartHealth } from "./disks.js";
import { UNKNOWN, alert, badge, bar, button, bytes, card, compareNames, count, duration, empty, filter, h, latency, matches, message, note, number, rates, sentence, table, usageTone, utc } from "./ui.js";

const DISK_STATES = {
  active: ["good", "Active"],
  inactive: ["bad", "Not responding"],
  offline: ["bad", "Offline"],
  failed: ["bad", "Failed"],
  full: ["bad", "Full"],
  releasing: ["info", "Draining"],
  slow: ["warn", "Slow"],
  maintenance: ["info", "Maintenance"],
};
const NODE_TONES = { online: "good", offline: "idle" };
const NO_LEADER = "This is unknown while the cluster has no leader.";

const hostFilter = { host: "" };

function diskState({ state, alive, last_error: error, integrity }) {
  const shown = state === "failed" && /no space|no free map leaves/i.test(error) ? "full" : state;
  const [tone, name] = DISK_STATES[error.startsWith("disk failed") && state !== "releasing" ? "failed" : shown] ?? ["idle", state];
  const isSilent = !alive && tone !== "bad";
  return [badge(tone, name), isSilent && note("not responding"), error && note(error), integrity.lost > 0 && note(count(integrity.lost, "lost block"))];
}

function diskUsage({ alive, allocated, free }) {
  if (!alive) return UNKNOWN;
  const share = allocated / Math.max(allocated + free, 1);
  return [bar([[usageTone(share), share]]), note(`${bytes(allocated)} used, ${bytes(free)} free`)];
}

function drainButton({ id, host, state, replicas }) {
  const [route, subject] = [path`chunk-servers/${id}/drain`, `chunk server ${id}`];
  if (state === "releasing") {
    const text = "It accepts replicas again. Those that have moved stay where they are.";
    return button("Cancel drain", subject, action({ method: "DELETE", route, title: `Keep ${subject}`, text, verb: "Keep it" }));
  }
  const text = `The cluster moves its ${count(replicas, "replica")} to other servers, and then removes it from ${host} for good. You can cancel until then.`;
  return button("Drain", subject, action({ route, title: `Drain and remove ${subject}`, text, verb: "Drain", isDangerous: true }));
}

function maintenanceButton(host, servers) {
  const route = path`maintenance/${host}`;
  if (servers.some(server => server.state === "maintenance")) {
    const text = "If its chunk servers stay down, their data is re-replicated as usual.";
    return button("End maintenance", host, action({ method: "DELETE", route, title: `End the maintenance of ${host}`, text, verb: "End" }));
  }
  const text = "Its chunk servers keep running. If you stop them, their data is not re-replicated until maintenance ends.";
  return button("Start maintenance", host, async () => {
    const { obstacles } = await get(path`hosts/${host}/ok-to-stop`).catch(error => ({ obstacles: [{ message: `The check has failed: ${error.message}` }] }));
    const content = obstacles.map(obstacle => alert("warn", `Do not stop this host now. ${sentence(obstacle.message)}.`));
    await action({ route, title: `Put ${host} into maintenance`, text, content, verb: "Start", isDangerous: obstacles.length > 0 })();
  });
}

/** A server that does not respond has only old figures. */
function diskLoad({ alive, load }) {
  if (!alive) return UNKNOWN;
  const { iops, throughput, latency: mean } = rates(load);
  return [mean === null ? UNKNOWN : latency(mean), note(`${number(iops)} IOPS`), note(`${bytes(throughput)}/s`)];
}

function hostCard([host, servers]) {
  const location = servers[0].site.location.filter(Boolean).join(".");
  const columns = [
    ["Chunk server", server => [h("b", server.id), note(`${server.addr}, tier ${server.site.tier}`)]],
    ["Device", server => devices(server.disk)],
    ["State", diskState],
    ["SMART", server => smartHealth(server.disk)],
    ["Space", server => [diskUsage(server), note(count(server.replicas, "replica"))], ".wide"],
    ["Latency", diskLoad, ".number"],
    ["", server => [replaceButton(server), drainButton(server)], ".actions"],
  ];
  const tools = [location && note(`location ${location}`), host && maintenanceButton(host, servers)];
  return h("div.disks", card(host || "Never started", tools, table(columns, servers)));
}

function metadataServers(status) {
  const role = ({ alive, leader, leaving, voter }) => {
    if (!alive) return badge("bad", "Not responding");
    if (!status.quorum) return badge("warn", "Running, no leader");
    return leaving ? badge("info", "Leaving") : badge("good", leader ? "Leader" : voter ? "Follower" : "Non-voter");
  };
  const usage = format => server => (server.alive && server.usage ? format(server.usage) : UNKNOWN);
  const columns = [
    ["Server", server => [h("b", server.id ?? "?"), note(server.addr)]],
    ["State", role],
    ["Uptime", usage(({ up }) => duration(up)), ".number"],
    ["Memory", usage(({ memory }) => bytes(memory)), ".number"],
    ["Commits", usage(({ commits }) => `${number(commits)}/s`), ".number"],
  ];
  return card("Metadata servers", null, table(columns, status.report?.mds ?? status.mds, "This host knows no address of one."));
}

function nodes({ nodes }) {
  const columns = [
    ["Node", node => [h("b", node.name), note(node.addresses.join(", "))]],
    ["State", node => [badge(NODE_TONES[node.state] ?? "bad", sentence(node.state)), node.waiting_for && note(node.waiting_for)]],
    ["Since (UTC)", node => utc(node.since / 1e9)],
    ["Sessions", node => number(node.sessions), ".number"],
    ["Locks", node => number(node.locks), ".number"],
  ];
  return card("Nodes", null, table(columns, nodes, "No host runs `pstorage agent`."));
}

function clients(all) {
  const figure = format => client => format(rates(client.load));
  const columns = [
    ["Client", client => [h("b", client.description || "unknown"), note(`session ${client.session}`)]],
    ["Leases", client => number(client.leases), ".number"],
    ["IOPS", figure(load => number(load.iops)), ".number"],
    ["Throughput", figure(load => `${bytes(load.throughput)}/s`), ".number"],
    ["Latency", figure(load => (load.latency === null ? UNKNOWN : latency(load.latency))), ".number"],
  ];
  const busiest = all.toSorted((a, b) => rates(b.load).iops - rates(a.load).iops);
  return card("Clients", null, table(columns, busiest, "No client has a session."));
}

export const hosts = {
  title: "Hosts and disks",
  label: "Hosts",
  draw(status) {
    if (!status.quorum) return [metadataServers(status), card("Chunk servers", null, empty(NO_LEADER))];
    const disks = new Map(status.disks.map(disk => [disk.id, disk]));
    const all = status.report.cs.map(server => ({ ...server, disk: disks.get(server.id), host: disks.get(server.id).host }));
    const byHost = [...Map.groupBy(all, server => server.host)];
    const hasProblem = ([, servers]) => servers.some(server => server.state !== "active" || server.disk.health === "failing");
    const removal = status.report.jobs.find(job => job.job === "release" && isOpen(job));
    const shown = byHost.filter(([host]) => matches(host, hostFilter.host));
    shown.sort((a, b) => hasProblem(b) - hasProblem(a) || compareNames(a[0], b[0]));
    return [
      h("div.heading", h("h2", `${count(status.report.cs.length, "disk")} on ${count(byHost.length, "host")}`), h("div.tools", filter("Find a host", hostFilter, "host"), addHostButton())),
      removal && card("Moving data off the disks that are being removed", null, jobProgress(removal)),
      h("div.page", byHost.length ? shown.map(hostCard) : empty("There are no chunk servers. Add one with `pstorage disk add PATH`.")),
      metadataServers(status),
      status.coordination && nodes(status.coordination),
      clients(status.report.clients),
    ];
  },
};

const JOBS = {
  replicate: "Rebuilds missing replicas",
  release: "Drains servers that are being removed",
  relocate: "Moves replicas to their tier or failure domain",
  balance: "Evens out the use of space",
  trim: "Removes surplus replicas",
  scrub: "Verifies checksums on request",
};

const isOpen = job => job.replicas > 0 || job.bytes > 0;

function jobState(job, isCounting) {
  if (job.paused) return badge("warn", "Paused");
  if (job.stuck > 0) return [badge("bad", "Stuck"), note(`no server for ${count(job.stuck, "replica")}`)];
  return isOpen(job) ? badge("info", "Running") : badge("idle", isCounting ? "Counting" : "Idle");
}

function jobProgress(job) {
  if (!isOpen(job)) return UNKNOWN;
  const left = job.eta === null || job.paused || job.stuck > 0 ? "" : `, about ${duration(job.eta)}`;
  return [bar([["info", job.done / 1000]]), note(`${Math.floor(job.done / 10)} % done, ${bytes(job.bytes)} left${left}`)];
}

function pauseButton({ job, paused }) {
  const [verb, method] = paused ? ["Resume", "DELETE"] : ["Pause", "POST"];
  const text = paused ? null : "It starts no new work until you resume it.";
  const done = `The job ${job} is ${paused ? "no longer " : ""}paused.`;
  return button(verb, job, action({ method, route: path`jobs/${job}/pause`, title: `${verb} the job ${job}`, text, verb, done }));
}

function erasureCoding({ converting, paused, rebuilding, shards_to_rebuild: left, stuck }) {
  const activity = isBusy => (isBusy ? badge("info", "Running") : badge("idle", "Idle"));
  const rows = [
    {
      name: [h("b", "encode"), note("Converts quiet chunks to shards, or back")],
      state: paused ? badge("warn", "Paused") : activity(converting > 0),
      progress: converting > 0 ? `${count(converting, "chunk")} under way` : UNKNOWN,
      button: pauseButton({ job: "encode", paused }),
    },
    {
      name: [h("b", "shards"), note("Rebuilt and moved by the jobs above")],
      state: stuck > 0 ? [badge("bad", "Stuck"), note(`no server for ${count(stuck, "shard")}`)] : activity(left + rebuilding > 0),
      progress: left + rebuilding > 0 ? `${count(Math.max(left, rebuilding), "shard")} left, ${number(rebuilding)} under way` : UNKNOWN,
    },
  ];
  const columns = [
    ["Job", row => row.name],
    ["State", row => row.state],
    ["Progress", row => row.progress, ".wide"],
    ["", row => row.button, ".actions"],
  ];
  return card("Erasure coding", null, table(columns, rows));
}

export const jobs = {
  title: "Background jobs",
  label: "Jobs",
  draw({ quorum, report, erasure_coding: coding }) {
    if (!quorum) return card("Jobs", null, empty(NO_LEADER));
    const all = Object.keys(JOBS).map(name => report.jobs.find(job => job.job === name) ?? { job: name });
    const columns = [
      ["Job", ({ job }) => [h("b", job), note(JOBS[job])]],
      ["State", job => jobState(job, report.recount_pending)],
      ["Progress", jobProgress, ".wide"],
      ["Rate", job => (isOpen(job) ? `${bytes(job.rate)}/s` : UNKNOWN), ".number"],
      ["", pauseButton, ".actions"],
    ];
    const figure = value => server => (server.alive ? value(server.integrity) : UNKNOWN);
    const scrubColumns = [
      ["Chunk server", server => [h("b", server.id), note(server.host)]],
      ["Current pass", figure(scrub => [bar([["info", scrub.done / 1000]]), note(`${scrub.done / 10} % done`)]), ".wide"],
      ["Passes", figure(scrub => number(scrub.passes)), ".number"],
      ["Corrupt blocks", figure(scrub => number(scrub.corrupt + scrub.rewritten)), ".number"],
      ["Not yet repaired", figure(scrub => number(scrub.pending)), ".number"],
      ["Lost", figure(scrub => number(scrub.lost)), ".number"],
    ];
    const limit = report.rate_limit !== null && note(`limited to ${bytes(report.rate_limit)}/s while clients are active`);
    return [
      card("Jobs", limit, table(columns, all)),
      coding && erasureCoding(coding),
      card("Scrubbing", null, table(scrubColumns, report.cs, "There are no chunk servers.")),
    ];
  },
};

const SEVERITIES = { info: ["idle", "Info"], warn: ["warn", "Warning"], err: ["bad", "Error"] };
const eventFilter = { text: "", severity: "", kind: "", age: "" };

export function eventTable(events) {
  const columns = [
    ["Time (UTC)", event => utc(event.time / 1e9), ".tight"],
    ["Severity", event => badge(...(SEVERITIES[event.severity] ?? ["idle", event.severity])), ".tight"],
    ["Message", event => message(event.text)],
    ["Kind", event => h("span.tag", event.type), ".tight"],
  ];
  return h("div.events", table(columns, events, "No events match."));
}

export const events = {
  title: "Events",
  load: () => get("events"),
  draw(status, { events }) {
    const { text, severity, kind, age } = eventFilter;
    const isWanted = event =>
      matches(event.text, text) &&
      (!severity || severity.includes(event.severity)) &&
      (!kind || kind === event.type) &&
      (!age || Date.now() / 1000 - event.time / 1e9 <= Number(age));
    const kinds = [...new Set([kind, ...events.map(event => event.type)])].filter(Boolean).sort();
    const shown = events.filter(isWanted).reverse();
    const filters = [
      filter("Search", eventFilter, "text"),
      filter("Severity", eventFilter, "severity", [["", "All severities"], ["warn err", "Warnings and errors"], ["err", "Errors"]]),
      filter("Kind", eventFilter, "kind", [["", "All kinds"], ...kinds.map(name => [name, name])]),
      filter("Age", eventFilter, "age", [["", "Any time"], ["3600", "Last hour"], ["86400", "Last day"], ["604800", "Last week"]]),
    ];
    return card(`${number(shown.length)} of ${count(events.length, "event")}`, filters, eventTable(shown));
  },
};
