// The page of the machines, each with its roles, disks and clients; and of the sites and a rolling upgrade.

import { show, use } from "../data.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, compareNames, count, duration, latency, matches, namesOf, number, rates, sentence, some, sum } from "../format.js";
import { badge, card, empty, facts, filter, keyed, menu, message, note, paged, progress, stateBadge, table } from "../ui.js";
import { addDiskButton, diskTable } from "./disks.js";
import { addHostButton, finalizeButton, keepHostButton, maintenanceButton, preferButton, removeHostButton } from "./host-actions.js";
import { isOpen, jobProgress } from "./jobs.js";
import { usage } from "./volume-cells.js";

const HOST_STATES = {
  online: ["good", "Online"],
  degraded: ["warn", "Degraded"],
  offline: ["bad", "Offline"],
  maintenance: ["info", "Maintenance"],
  removing: ["info", "Being removed"],
};
const SITE_STATES = { up: ["good", "Up"], "catching-up": ["warn", "Catching up"], down: ["bad", "Down"] };
const HOSTS_PER_PAGE = 20;

const view = { host: "" };

function metadataRole({ id, alive, leader, leaving, voter, usage }) {
  const role = leaving ? "Leaving" : leader ? "Leader" : voter ? "Follower" : "Non-voter";
  const figures = alive && usage ? `, up ${duration(usage.up)}` : "";
  return h("div", alive ? role : badge("bad", "Not responding"), note(`server ${id}${figures}`));
}

function nodeState({ name, state, waiting_for: cause }, host) {
  const shown = state === "online" ? "Online" : badge(state === "offline" ? "idle" : "bad", sentence(state));
  return h("div", shown, name !== host && h("span.note", ` as node ${name}`), cause && note(cause));
}

function rebuildOutlook({ state, lacking_bytes: lacking }) {
  return {
    fits: "Its data can be rebuilt on the others",
    lacks_space: h("span.problem", `The others lack ${bytes(lacking)} to rebuild its data`),
    no_other_domain: "Its data waits for its return",
    no_other_replica: "No other host has its data",
  }[state];
}

function clientList(host, report) {
  const versions = new Map(host.clients.map(client => [client.description, client.version]));
  const all = report.clients.filter(client => versions.has(client.description)).map(client => ({ ...client, ...rates(client.load) }));
  const columns = [
    ["Client", client => client.description || "unknown"],
    ["Version", client => versions.get(client.description) ?? UNKNOWN, ".number"],
    ["IOPS", client => number(client.iops), ".number"],
    ["Throughput", client => `${bytes(client.throughput)}/s`, ".number"],
    ["Latency", client => (client.latency === null ? UNKNOWN : latency(client.latency)), ".number"],
  ];
  const summary = h("summary", `${count(all.length, "client")}, ${number(sum(all, client => client.iops))} IOPS`);
  return (
    all.length > 0 &&
    h(
      "details.clients",
      summary,
      table(
        `Clients of ${host.name}`,
        columns,
        all.sort((a, b) => b.iops - a.iops),
      ),
    )
  );
}

function hostCard(host, { report, disks, coordination }) {
  const { name } = host;
  const servers = report.cs
    .filter(server => host.disks.includes(server.id))
    .map(server => ({ ...server, disk: disks.find(disk => disk.id === server.id) }));
  const metadata = report.mds.filter(server => host.metadata_servers.includes(server.id));
  const nodes = coordination?.nodes.filter(node => host.nodes.includes(node.name)) ?? [];
  const details = facts([
    ["Address", host.addresses.join(", ")],
    ["Roles", sentence(host.roles.filter(role => role !== "leader").join(", "))],
    ["Site", host.site],
    ["Rack", host.rack],
    ["If it fails", host.rebuild && rebuildOutlook(host.rebuild)],
    ["Version", host.versions.length > 0 && [host.versions.join(", "), host.outdated && [" ", badge("warn", "Older")]]],
    ["Metadata server", metadata.length > 0 && metadata.map(metadataRole)],
    ["Agent", nodes.length > 0 && nodes.map(node => nodeState(node, name))],
  ]);
  const canHaveDisks = host.roles.includes("storage") && host.state !== "removing";
  const tools = [
    canHaveDisks && addDiskButton(name),
    host.state === "removing" && keepHostButton(name),
    servers.length > 0 && maintenanceButton(name, servers),
    menu(name, host.removable && removeHostButton(name)),
  ];
  const title = [name, " ", stateBadge(HOST_STATES, host.state)];
  return keyed(`host-${name}`, card(title, tools, details, servers.length > 0 && diskTable(name, servers), clientList(host, report)));
}

function upgradeCard(upgrade, hosts) {
  const [older, current] = [hosts.filter(host => host.outdated), hosts.filter(host => !host.outdated && host.versions.length > 0)];
  if (!older.length && upgrade.feature_level >= upgrade.newest_level) return null;
  const next = `Install the new release on ${some(namesOf(older))}, one host at a time. Wait until the cluster is healthy before each.`;
  return card(
    "Rolling upgrade",
    upgrade.can_finalize && finalizeButton(upgrade),
    h(
      "p.figure",
      h("b", `${current.length} of ${hosts.length}`),
      ` hosts run the newest release, ${upgrade.newest_version}. The feature level is ${upgrade.feature_level} of ${upgrade.newest_level}.`,
    ),
    progress("Upgraded hosts", current.length, hosts.length),
    older.length > 0 && h("p", next),
    upgrade.can_finalize && h("p", "Finalize the upgrade once you are sure that you will not go back."),
    upgrade.blockers.length > 0 &&
      h(
        "details",
        h("summary", "What keeps it from being finalized"),
        upgrade.blockers.map(blocker => note(message(blocker))),
      ),
  );
}

function siteCard({ sites, preferred }) {
  const columns = [
    ["Site", site => [h("b", site.name), note(some(site.hosts))]],
    ["State", site => (site.cut_off ? badge("bad", "Cut off") : stateBadge(SITE_STATES, site.state)), ".state"],
    ["Space", site => (site.capacity ? usage({ used: site.used, size: site.capacity }) : UNKNOWN), ".medium"],
    ["Its loss would be", site => (site.loss_survived === false ? h("span.problem", message(site.loss)) : message(site.loss))],
    ["", preferButton, ".actions"],
  ];
  return card("Sites", null, table("Sites", columns, sites), preferred && note(`Preferred: ${preferred.description}`));
}

/** Only the leader knows the hosts. */
function withoutLeader({ mds, cut_off: cutOff }) {
  const [running, silent] = cutOff ? ["Running", "Unreachable"] : ["Running, no leader", "Not responding"];
  const columns = [
    ["Server", server => [h("b", server.id ?? "?"), note(server.addr)]],
    ["State", server => (server.alive ? badge("warn", running) : badge("bad", silent)), ".state"],
  ];
  const servers = table("Metadata servers", columns, mds, "This host knows no address of one.");
  return [
    card("Metadata servers", null, servers),
    h("div.card", empty("The hosts and their disks are unknown while the cluster has no leader.")),
  ];
}

function hostList(status, { hosts, upgrade }) {
  const isFailing = disk => disk.health === "failing";
  const hasProblem = host =>
    (!["online", "maintenance"].includes(host.state) && host.roles.some(role => role !== "client")) ||
    status.disks.some(disk => isFailing(disk) && host.disks.includes(disk.id));
  const found = hosts.filter(host => matches([host.name, host.site, ...host.addresses, ...host.disks].join(" "), view.host));
  found.sort((a, b) => hasProblem(b) - hasProblem(a) || !a.disks.length - !b.disks.length || compareNames(a.name, b.name));
  const [shown, pager] = paged("hosts", found, HOSTS_PER_PAGE);
  const removal = status.report.jobs.find(job => job.job === "release" && isOpen(job));
  const tools = h("div.tools", filter("Find a host or disk", view, "host"), addHostButton(".primary"));
  return [
    h(
      "div.page",
      upgradeCard(upgrade, hosts),
      status.sites?.sites.length > 0 && siteCard(status.sites),
      removal && card("Moving data off the disks that are being removed", null, jobProgress(removal)),
    ),
    h("div.heading", h("h2", `${count(hosts.length, "host")}, ${count(status.report.cs.length, "disk")}`), tools),
    found.length ? shown.map(host => hostCard(host, status)) : empty("No host matches."),
    pager,
  ];
}

export const hostsPage = {
  title: "Hosts",
  draw: status => (status.quorum ? show(use("v1/hosts"), listing => hostList(status, listing)) : withoutLeader(status)),
};
