// The actions on volumes. Those that take a list serve both a volume's page and a selection.

import { operatorButton } from "../actions.js";
import { get, path } from "../api.js";
import { notify } from "../dialogs.js";
import { bytes, count, duration, namesOf, some, sum } from "../format.js";
import { follow } from "../operations.js";
import { startUpload } from "../uploads.js";
import { option, parseCount, parseSize, sizeText } from "../values.js";
import { ACCESS_MODES, ONE_REPLICA } from "./volume-settings.js";

/** The most volumes that the API snapshots or backs up at one instant. */
const GROUP_MAX = 64;

export const describe = volumes => (volumes.length === 1 ? volumes[0].name : `${volumes.length} volumes`);
export const inGroups = names => [...Map.groupBy(names, (_, index) => Math.floor(index / GROUP_MAX)).values()];
export const instants = ({ length }) =>
  length > GROUP_MAX ? `They are taken in groups of ${GROUP_MAX}, each at one instant.` : length > 1 ? "All are taken at one instant." : "";

/** A request carries the id, so that it does not change another volume that has got the name meanwhile. */
const idsOf = volumes => new Map(volumes.map(({ name, id }) => [name, id]));

/** Leaves the page of a volume that has lost its name, unless the user has gone elsewhere meanwhile. */
const leave = (name, address) => location.hash === path`#/volumes/${name}` && location.replace(address);

function mirrorWarning(volumes) {
  const mirrors = [...new Set(volumes.map(volume => volume.mirror).filter(Boolean))];
  return mirrors.length > 0 && `Mirror ${some(mirrors)} then fails for all its volumes, so remove it first.`;
}

function parseReplicas(text) {
  const [norm, min] = text?.split(":").map(parseCount) ?? [];
  return { replicas: norm, min_replicas: min };
}

/** `status` is missing while it loads. */
export function createButton(status) {
  const create = defaultReplicas => ({
    title: "Create a volume",
    text: "A volume takes space only for the blocks that are written.",
    fields: [
      { name: "name", label: "Name" },
      { name: "size", label: "Size", hint: "Such as 10G or 1.5T." },
      { name: "access", label: "Access", choices: [["", "The cluster's default"], ...ACCESS_MODES] },
      { name: "replicas", label: "Replicas", optional: true, hint: "Such as 3:2 for three replicas, of which a write needs two." },
    ],
    caution: ({ replicas = defaultReplicas }) => parseInt(replicas) === 1 && ONE_REPLICA,
    verb: "Create",
    request: ({ name, size, access, replicas }) => ["POST", "volumes", { name, size: parseSize(size), access, ...parseReplicas(replicas) }],
    command: ({ name, size, access, replicas }) => [
      "volume create",
      name,
      "--size",
      size,
      option("--access", access),
      option("--replicas", replicas),
    ],
    done: ({ name, size }) => `Created volume ${name} of ${bytes(size)}.`,
  });
  return operatorButton("Create volume", null, () => create(status?.report?.norm), ".primary");
}

export const uploadButton = () =>
  operatorButton("Upload image", null, () => ({
    title: "Upload a disk image",
    text: "The image becomes a new volume. You can use other pages while it is sent.",
    fields: [
      { name: "name", sentAs: "volume", label: "Name of the volume" },
      { name: "file", label: "Image", type: "file", hint: "Raw, qcow2, VMDK, VDI, VHD or VHDX, also compressed or in an OVA file." },
      {
        name: "raw",
        label: "Store the file as it is",
        type: "checkbox",
        hint: "Choose this for a raw disk that an untrusted guest has written.",
      },
    ],
    verb: "Upload",
    run: async ({ name, file, raw }) => follow(await startUpload(name, file, raw)),
    command: ({ name, file, raw }) => ["volume import", name, file.name ?? file, "--new", raw && ["--format", "raw"]],
  }));

export function resizeButton({ name, id }) {
  return operatorButton("Resize", name, async () => {
    let old;
    const readSize = async () => {
      old = (await get(path`v2/volumes/${name}`)).size;
    };
    await readSize();
    const parse = text => {
      const size = text.startsWith("+") ? old + parseSize(text.slice(1).trim()) : parseSize(text);
      if (size < old) throw new Error(`Cannot shrink it from ${bytes(old)} to ${bytes(size)} here. To add that much, write \`+${text}\`.`);
      return size;
    };
    return {
      title: `Resize ${name}`,
      text: `It has ${bytes(old)}, and can grow while it is in use. Shrinking destroys data, so it needs the command line.`,
      fields: [{ name: "size", label: "New size", hint: "Such as 20G, or +5G to add that much." }],
      // The volume may have grown while the dialog was open.
      check: readSize,
      verb: "Resize",
      request: ({ size }) => ["POST", path`volumes/${name}/resize?id=${id}`, { size: parse(size) }],
      command: ({ size }) => ["volume resize", name, "--size", size],
      done: ({ size }) => `Resized volume ${name} to ${bytes(size)}.`,
    };
  });
}

export const renameButton = ({ name, id, mirror }) =>
  operatorButton("Rename", name, () => ({
    title: `Rename ${name}`,
    text: "Guests, keys and the patterns of backup schedules refer to a volume by its name, so check them afterwards.",
    fields: [{ name: "name", label: "New name", value: name }],
    loses: mirrorWarning([{ mirror }]),
    confirm: name,
    verb: "Rename",
    request: values => ["POST", path`volumes/${name}/rename?id=${id}`, values],
    command: values => ["volume rename", name, values.name],
    next(volume) {
      notify("good", `Renamed volume ${name} to ${volume.name}.`);
      leave(name, path`#/volumes/${volume.name}`);
    },
  }));

export function limitButton(volumes, subject) {
  const [{ iops_limit: iops, bandwidth_limit: bandwidth }] = volumes;
  const ids = idsOf(volumes);
  const parse = values => {
    if (!values.iops && !values.bandwidth) throw new Error("Enter a limit, or 0 to remove one.");
    return {
      iops_limit: values.iops && parseCount(values.iops),
      bandwidth_limit: values.bandwidth && parseSize(values.bandwidth.replace(/\/s$/, "")),
    };
  };
  return operatorButton("Limit", subject, () => ({
    title: `Limit ${describe(volumes)}`,
    text: "A limit keeps one guest from slowing the others. Enter 0 for no limit. An empty field changes nothing.",
    fields: [
      { name: "iops", sentAs: "iops_limit", label: "Requests per second", optional: true, value: iops },
      {
        name: "bandwidth",
        sentAs: "bandwidth_limit",
        label: "Bytes per second",
        optional: true,
        value: bandwidth && sizeText(bandwidth),
        hint: "Such as 200M.",
      },
    ],
    verb: "Set limits",
    each: namesOf(volumes),
    request: (values, name) => ["PATCH", path`volumes/${name}?id=${ids.get(name)}`, parse(values)],
    command: (values, name) => [
      "volume set",
      name,
      option("--iops", values.iops),
      option("--bandwidth", values.bandwidth?.replace(/\/s$/, "")),
    ],
    done: `Set the limits of ${describe(volumes)}.`,
  }));
}

export function detachButton({ name, owner, writer }) {
  const force = Boolean(writer);
  const detach = () => ({
    title: `Detach ${name} from ${owner}`,
    text: "Afterwards, any host can become its owner.",
    loses:
      force &&
      `The guest on ${writer.host} is fenced. It gets I/O errors at once, and loses what it has not yet written. Stop it first if you can.`,
    confirm: name,
    async check() {
      const current = await get(path`v2/volumes/${name}/attachment`);
      if (current.owner !== owner || (current.writer && current.writer.client !== writer?.client))
        throw new Error("Its owner or its writer has changed meanwhile, so nothing was done.");
    },
    verb: force ? "Fence and detach" : "Detach",
    request: () => ["DELETE", path`volumes/${name}/attachment?force=${force}`],
    command: () => ["volume detach", name, option("--force", force)],
    done: `Detached volume ${name}.`,
  });
  return owner && operatorButton("Detach", name, detach);
}

export function flattenButton({ name, clone_of: base }) {
  const flatten = () => ({
    title: `Flatten ${name}`,
    text: `It gets its own copy of what it still reads from ${base}, which takes space. It may be in use.`,
    verb: "Flatten",
    request: () => ["POST", path`volumes/${name}/flatten`],
    command: () => ["volume flatten", name],
  });
  return base && operatorButton("Flatten", name, flatten);
}

/** With the default settings, deleted volumes are purged from 85 %. */
const NEARLY_FULL = 0.8;
const isShortOfSpace = ({ report, warnings }) =>
  warnings.some(({ code }) => ["full", "cs-full", "space-low", "metadata-full"].includes(code)) ||
  report?.cs.some(({ alive, allocated, free }) => alive && allocated > NEARLY_FULL * (allocated + free));

async function deletion(chosen) {
  const [{ keep_deleted: kept }, status] = await Promise.all([get("v2/deletion-policy"), get("v1/status")]);
  // A leader of release 0.3 counts the snapshots only for the status.
  const counts = new Map(Object.entries(status.native_snapshots?.volumes ?? {}));
  const volumes = chosen.map(volume =>
    volume.health === "unknown" ? { ...volume, snapshots: counts.get(volume.name) ?? volume.snapshots } : volume,
  );
  const ids = idsOf(volumes);
  const undo = isShortOfSpace(status)
    ? "Do not count on an undelete: the cluster is short of space, and may purge it at once."
    : `You can undelete for ${duration(kept)}, unless the cluster needs the space.`;
  const [snapshots, unsaved] = [sum(volumes, volume => volume.snapshots), volumes.filter(volume => volume.last_backup === null)];
  // Without the flag, the server refuses a volume that has got its first snapshot since this was read.
  const withSnapshots = new Set(namesOf(volumes.filter(volume => volume.snapshots > 0)));
  const loses = ({ purge }) =>
    [
      `This deletes the content of ${some(namesOf(volumes))}${snapshots ? `, and ${count(snapshots, "snapshot")}` : ""}.`,
      unsaved.length > 0
        ? `No backup of ${volumes.length > 1 ? `${unsaved.length} of them` : "it"} is on record.`
        : "If you rely on a backup, check that its target still has it.",
      kept && !purge ? undo : "This cannot be undone.",
      mirrorWarning(volumes),
    ]
      .filter(Boolean)
      .join(" ");
  return {
    title: `Delete ${describe(volumes)}`,
    text: "Clones and backups stay. A volume that is in use is not deleted.",
    fields: [kept > 0 && { name: "purge", label: "Purge: free the space now", type: "checkbox" }],
    loses,
    isDangerous: true,
    confirm: describe(volumes),
    verb: "Delete",
    each: namesOf(volumes),
    request: ({ purge = false }, name) => [
      "DELETE",
      path`volumes/${name}?id=${ids.get(name)}&with_snapshots=${withSnapshots.has(name)}&purge=${purge}&require_kept=${kept > 0 && !purge}`,
    ],
    command: ({ purge }, name) => ["volume delete", name, option("--purge", purge), option("--with-snapshots", withSnapshots.has(name))],
    next() {
      notify("good", `Deleted volume ${volumes[0].name}.`);
      leave(volumes[0].name, "#/volumes");
    },
  };
}

export const deleteButton = (volumes, subject) => operatorButton("Delete", subject, () => deletion(volumes), ".destroy");
