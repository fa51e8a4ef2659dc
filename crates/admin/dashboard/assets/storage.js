// The pages about what the cluster serves: volumes with their snapshots, and iSCSI targets.

import { get, path } from "./api.js";
import { action } from "./dialogs.js";
import { UNKNOWN, alert, badge, bar, button, bytes, card, compareNames, count, duration, empty, filter, h, matches, note, number, sentence, table } from "./ui.js";

const volumeFilter = { volume: "" };

const createVolume = action({
  route: "volumes",
  title: "Create a volume",
  text: "A volume takes space only for the blocks that are written.",
  fields: [
    { name: "name", label: "Name" },
    { name: "size", label: "Size", hint: "Such as 10G or 1.5T." },
    { name: "replicas", label: "Replicas (optional)", hint: "Such as 3:2 for three replicas, of which a write needs two.", required: false },
  ],
  verb: "Create",
});

function volumeButtons({ name, size }) {
  const resize = action({
    route: path`volumes/${name}/resize`,
    title: `Resize ${name}`,
    text: `It has ${bytes(size)}, and can grow while it is in use. Shrinking destroys data, so it needs the command line.`,
    fields: [{ name: "size", label: "New size", hint: "Such as 20G, or +5G to add that much." }],
    verb: "Resize",
  });
  const snapshot = action({
    route: path`volumes/${name}/snapshots`,
    title: `Take a snapshot of ${name}`,
    text: "It holds what a power failure at this instant would leave.",
    fields: [{ name: "name", label: "Name of the snapshot" }],
    verb: "Take snapshot",
  });
  return [button("Resize", name, resize), button("Snapshot", name, snapshot)];
}

const usage = ({ used, size, used_is_exact: isExact }) => [
  isExact && bar([["info", used / size]]),
  note(`${isExact ? "" : "at most "}${bytes(used)} of ${bytes(size)}`),
];

const user = ({ client, responding }) => h("div", client || "unknown client", !responding && [" ", badge("bad", "Not responding")]);
const users = volume => (volume.attached ? volume.open_by.map(user) : note("not attached"));
const migration = volume => volume.migrating_to && [" ", badge("info", `Migrating to ${volume.migrating_to}`)];
const owner = volume => (volume.owner ? [volume.owner, migration(volume)] : note(volume.access === "shared" ? "shared" : "none"));
const volumeLink = name => h("a", { href: path`#/volumes/${name.split("@")[0]}` }, name);

const snapshotProblems = (status, volume) => status.native_snapshots?.problems.filter(problem => problem.volume === volume.name) ?? [];

function volumeList(status, { volumes }) {
  const store = volume => status.snapshot_stores?.find(store => store.volume === volume.name);
  const native = new Map(Object.entries(status.native_snapshots?.volumes ?? {}));
  const hasProblem = volume => store(volume)?.problem || snapshotProblems(status, volume).length > 0;
  const snapshots = volume => [number(native.get(volume.name) ?? store(volume)?.snapshots ?? 0), hasProblem(volume) && [" ", badge("bad", "Problem")]];
  const columns = [
    ["Volume", volume => h("b", volumeLink(volume.name)), ".name"],
    ["Used", usage, ".medium"],
    ["Replicas", volume => `${volume.replicas}:${volume.min_replicas}${volume.encoding ? `, ${volume.encoding}` : ""}`, ".number"],
    ["Snapshots", snapshots, ".number"],
    ["Owner", owner],
    ["Open by", users],
    ["", volumeButtons, ".actions"],
  ];
  const tools = [filter("Find a volume", volumeFilter, "volume"), button("Create volume", null, createVolume, ".primary")];
  const shown = volumes.filter(volume => matches(volume.name, volumeFilter.volume));
  shown.sort((a, b) => compareNames(a.name, b.name));
  return card(count(volumes.length, "volume"), tools, table(columns, shown, volumes.length ? "No volume matches." : "There are no volumes yet."));
}

const facts = pairs => h("dl", pairs.filter(([, value]) => value).map(([name, value]) => h("div", h("dt", name), h("dd", value))));

function volumeDetails(status, { volume, snapshots }) {
  const details = facts([
    ["Used", usage(volume)],
    ["Access", volume.access],
    ["Owner", volume.owner && [volume.owner, ` since ${volume.owner_since} UTC`, migration(volume)]],
    ["Writer", volume.writer && `${volume.writer.client} on ${volume.writer.host}`],
    ["Open by", users(volume)],
    ["Replicas", `${volume.replicas}, of which a write needs ${volume.min_replicas}`],
    ...(volume.encoding ? [["Erasure coding", `${volume.encoding}, after ${duration(volume.encode_after)} without a write`]] : []),
    ["Placement", `tier ${volume.tier}, one replica per ${volume.failure_domain}`],
    ["Durability", volume.durability],
    ["IOPS limit", volume.iops_limit && number(volume.iops_limit)],
    ["Bandwidth limit", volume.bandwidth_limit && `${bytes(volume.bandwidth_limit)}/s`],
    ["Clone of", volume.clone_of],
    ["Incomplete", volume.incomplete],
    ["Created (UTC)", volume.created],
  ]);
  const columns = [
    ["Snapshot", snapshot => [h("b", snapshot.name), snapshot.in_use && [" ", badge("info", "Open")]]],
    ["Taken (UTC)", snapshot => snapshot.created],
    ["Size", snapshot => bytes(snapshot.size), ".number"],
    ["Used", snapshot => bytes(snapshot.used), ".number"],
    ["Clones", snapshot => (snapshot.clones.length ? snapshot.clones.map(name => h("div", volumeLink(name))) : UNKNOWN)],
  ];
  const problem = status.snapshot_stores?.find(store => store.volume === volume.name)?.problem;
  const schedules = snapshots.schedules?.map(({ every, keep }) => note(`every ${every}, keeping ${keep}`));
  const list = snapshots.error ? empty(snapshots.error) : table(columns, snapshots.snapshots.toReversed(), "This volume has no snapshots.");
  return [
    h("p", h("a", { href: "#/volumes" }, "← All volumes")),
    problem && alert("bad", `Snapshot store: ${problem}`),
    ...snapshotProblems(status, volume).map(({ message }) => alert("bad", message)),
    card(volume.name, volumeButtons(volume), details),
    card("Snapshots", schedules, list),
  ];
}

export const volumes = {
  title: "Volumes and snapshots",
  label: "Volumes",
  /** `name` is still encoded. */
  async load(name) {
    if (!name) return get("volumes");
    const listed = get(`volumes/${name}/snapshots`).catch(error => ({ error: error.message }));
    return { volume: await get(`volumes/${name}`), snapshots: await listed };
  },
  draw: (status, content, name) => (name ? volumeDetails(status, content) : volumeList(status, content)),
};

const RESERVATIONS = {
  1: "Write exclusive",
  3: "Exclusive access",
  5: "Write exclusive, registrants only",
  6: "Exclusive access, registrants only",
  7: "Write exclusive, all registrants",
  8: "Exclusive access, all registrants",
};

function reservation({ state }) {
  // Only gateways with an agent store their reservations.
  if (!state) return note("no record");
  if (state.error) return [badge("bad", "Unreadable"), note(state.error)];
  const registration = ({ key, initiator, port, holder }) => note(`key ${key}: ${initiator} on port ${port}${holder ? ", holder" : ""}`);
  const kind = state.reservation_type !== null && badge("info", RESERVATIONS[state.reservation_type] ?? `Type ${state.reservation_type}`);
  const reserve = state.reserved_by && [badge("info", "RESERVE"), note(`${state.reserved_by.initiator} on port ${state.reserved_by.port}`)];
  return [kind || reserve || "Not reserved", state.registrations.map(registration)];
}

function targetCard(target) {
  const portState = ({ state, managed, problem }) => {
    if (state === "stopped" && managed && target.started) return [badge("bad", "Down"), note(problem)];
    return badge({ running: "good", starting: "info" }[state] ?? "idle", sentence(state));
  };
  const session = ({ initiator, address, user }) => h("div", initiator, note(`from ${address}${user ? ` as ${user}` : ""}`));
  const sessions = ({ state, sessions, session_count: total }) => {
    if (!sessions) return state === "running" ? "Unknown" : UNKNOWN;
    return total ? [sessions.map(session), total > sessions.length && note(`and ${total - sessions.length} more`)] : "None";
  };
  const ports = [
    ["Gateway", port => [h("b", `${port.node}, port ${port.id}`), note(port.portals.join(", "))]],
    ["State", portState],
    ["Sessions", sessions],
  ];
  const luns = [
    ["LUN", lun => h("b", `LUN ${lun.number}`)],
    ["Volume", lun => [volumeLink(lun.volume), note(`${lun.size === null ? "missing" : bytes(lun.size)}${lun.read_only ? ", read-only" : ""}`)]],
    ["Reservation", reservation],
  ];
  const access = facts([
    ["IQN", target.iqn],
    ["CHAP accounts", target.accounts.join(", ") || "None"],
    ["Allowed initiators", target.acl.join(", ") || "Any"],
  ]);
  const tables = [table(ports, target.ports, "The target has no gateway."), table(luns, target.luns, "The target has no LUNs.")];
  return h("div.target", card(target.name, null, access, tables));
}

export const iscsi = {
  title: "iSCSI targets",
  label: "iSCSI",
  load: () => get("iscsi/targets"),
  draw: (status, { targets }) =>
    targets.length ? targets.map(targetCard) : card("Targets", null, empty("There are no targets. Create one with `pstorage iscsi create -n NAME`.")),
};
