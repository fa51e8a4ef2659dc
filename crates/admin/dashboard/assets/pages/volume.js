// The page of one volume: its state, load, replicas, snapshots, backups and events.

import { path } from "../api.js";
import { loadCharts } from "../charts.js";
import { show, use } from "../data.js";
import { h } from "../dom.js";
import { bytes, compareNames, count, duration, number, sentence } from "../format.js";
import { alert, badge, card, empty, facts, menu, note, relative, stateBadge, table } from "../ui.js";
import { backUpButton, volumeBackups } from "./backup-list.js";
import { connectButton } from "./connect.js";
import { downloadButton } from "./downloads.js";
import { eventTable } from "./events.js";
import { scrubVolumeButton } from "./scrubs.js";
import { snapshotButton, snapshotCard } from "./snapshots.js";
import { deleteButton, detachButton, flattenButton, limitButton, renameButton, resizeButton } from "./volume-actions.js";
import { HEALTH, clientName, lastBackup, stall, usage } from "./volume-cells.js";
import { settingsButton } from "./volume-settings.js";

const EVENTS_PER_PAGE = 8;
const period = { range: "15m", choices: ["15m", "1h", "1d"] };

const user = ({ client, responding }) =>
  h("div", { title: client }, clientName(client), !responding && [" ", badge("bad", "Not responding")]);

function details(volume) {
  const limits = [volume.iops_limit && `${number(volume.iops_limit)} IOPS`, volume.bandwidth_limit && `${bytes(volume.bandwidth_limit)}/s`];
  const migration = volume.migrating_to && [" ", badge("info", `Migrating to ${volume.migrating_to}`)];
  return facts([
    ["Used", usage(volume)],
    ["Access", sentence(volume.access)],
    ["Owner", volume.owner && [volume.owner, migration, note(["attached ", relative(volume.owner_since)])]],
    ["In use by", volume.attached ? volume.open_by.map(user) : ["No client", volume.owner && note(`still held by ${volume.owner}`)]],
    ["Replicas", [volume.replicas, note(`a write needs ${volume.min_replicas}`)]],
    ["Erasure coding", volume.encoding && [volume.encoding, note(`after ${duration(volume.encode_after)} without a write`)]],
    ["Placement", [`Tier ${volume.tier}`, volume.failure_domain && note(`one replica per ${volume.failure_domain}`)]],
    ["Durability", sentence(volume.durability)],
    ["Encryption key", volume.encryption_key],
    ["Limits", limits.filter(Boolean).join(", ") || "None"],
    ["Last backup", lastBackup(volume)],
    ["Backup schedule", volume.backup_schedule],
    ["Mirror", volume.mirror && [h("a", { href: "#/mirrors" }, volume.mirror), volume.mirror_copy && note("a read-only copy")]],
    ["Serial number", volume.iscsi_serial && [`${volume.iscsi_serial} over iSCSI`, note(`${volume.vhost_user_serial} over vhost-user`)]],
    ["Kubernetes claim", volume.claim],
    ["Created", relative(volume.created)],
  ]);
}

function buttons(volume) {
  const [all, { name }] = [[volume], volume];
  const usual = [connectButton(volume), snapshotButton(all, name), backUpButton(all, name), resizeButton(volume), detachButton(volume)];
  const rare = [settingsButton(volume), limitButton(all, name), renameButton(volume), flattenButton(volume), downloadButton(volume)];
  return [usual, menu(name, rare, scrubVolumeButton(volume), deleteButton(all, name))];
}

/** The writer of an exclusive volume keeps it even when its host has died. */
function lostWriter({ writer, open_by: users }) {
  if (!writer || (writer.connected && users.some(user => user.responding))) return null;
  const remedy = 'If its guest has stopped for good, choose "Detach", so that another host can use the volume.';
  return alert("warn", `Host ${writer.host} still holds this volume, but its writer does not respond. ${remedy}`);
}

function placement({ servers }) {
  const held = ({ replicas, shards, inherited }) =>
    [replicas > 0 && count(replicas, "replica"), shards > 0 && count(shards, "shard"), inherited > 0 && `${number(inherited)} of its base`]
      .filter(Boolean)
      .join(", ");
  const columns = [
    ["Host", server => [h("b", server.host), note(`disk ${server.id}${server.site ? `, site ${server.site}` : ""}`)]],
    ["State", server => (server.alive ? badge("good", "Running") : badge("bad", "Not responding")), ".state"],
    ["Holds", held],
  ];
  const ordered = servers.toSorted((a, b) => a.alive - b.alive || compareNames(a.host, b.host));
  return table("Replicas", columns, ordered, "Nothing has been written to this volume yet.", 8);
}

function problems(status, { name, health, health_reason: reason }) {
  const store = status.snapshot_stores?.find(store => store.volume === name)?.problem;
  const native = status.native_snapshots?.problems.filter(problem => problem.volume === name) ?? [];
  return [
    reason && alert(HEALTH[health]?.[0] ?? "idle", reason),
    store && alert("bad", `Snapshot store: ${store}`),
    native.map(problem => alert("bad", problem.message)),
  ];
}

/** The summary comes from the leader alone, so the health is shown even while the details wait for chunk servers. */
function draw(status, name, family) {
  const summary = family.find(volume => volume.name === name);
  if (!summary)
    return h("div.card", empty(`There is no volume \`${name}\`.`), h("p.empty", h("a", { href: "#/deleted" }, "Show the deleted volumes")));
  const info = use(path`v1/volumes/${name}`);
  const volume = { ...summary, ...info.value, last_backup: summary.last_backup, snapshots: summary.snapshots };
  return [
    h("div.page", problems(status, summary), lostWriter(volume)),
    card(
      [stateBadge(HEALTH, summary.health), " ", stall(summary.load)],
      buttons(volume),
      show(info, () => details(volume)),
    ),
    loadCharts("Load", use(path`v1/volumes/${name}/history?range=${period.range}`), period),
    h("div.columns.two", snapshotCard(volume, family), card("Replicas", null, show(use(path`v1/volumes/${name}/placement`), placement))),
    volumeBackups(volume),
    card(
      "Events",
      null,
      show(use(path`v1/events?volume=${name}`), ({ events }) => eventTable(events.toReversed(), EVENTS_PER_PAGE)),
    ),
  ];
}

export const volumePage = {
  needsLeader: true,
  draw: (status, name) => show(use(path`v1/volume-summaries?name=${name}`), ({ volumes }) => draw(status, name, volumes)),
};
