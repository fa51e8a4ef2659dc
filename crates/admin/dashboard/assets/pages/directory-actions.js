// Creates directories, and changes their quotas and layouts.

import { adminButton, operatorButton } from "../actions.js";
import { path } from "../api.js";
import { parseCount, parseSize, sizeText } from "../values.js";

const FAILURE_DOMAINS = ["disk", "host", "rack", "row", "room"];
const DURABILITIES = [
  ["flush", "Flush: a write is on disk after the next fsync"],
  ["sync", "Sync: every write is on disk when it completes"],
];

/** The attributes of the root also apply to the volumes. */
const attributeButton = (directory, text, prepare) =>
  (directory.path === "/" ? adminButton : operatorButton)(text, directory.path, prepare);
const volumesToo = directory => (directory.path === "/" ? ", including all volumes" : "");
const assignments = changes => Object.entries(changes).map(([name, value]) => value !== undefined && `${name}=${value}`);

export function createDirectoryButton(parent) {
  const child = name => `${parent === "/" ? "" : parent}/${name}`;
  const create = () => ({
    title: `Create a directory in ${parent}`,
    text: "It belongs to root. To let others write, change its owner or its mode on a mount.",
    fields: [{ name: "name", sentAs: "path", label: "Name" }],
    verb: "Create",
    request: ({ name }) => ["POST", "directories", { path: child(name) }],
    command: ({ name }) => ["fs mkdir", child(name)],
    done: created => `Created directory ${created.path}.`,
  });
  return operatorButton("Create directory", null, create, ".primary");
}

export const quotaButton = directory =>
  attributeButton(directory, "Set quota", () => ({
    title: `Set the quota of ${directory.path}`,
    text: `A quota covers everything below the directory${volumesToo(directory)}. An empty field means no limit.`,
    fields: [
      {
        name: "bytes",
        label: "Size",
        optional: true,
        value: directory.quota_bytes ? sizeText(directory.quota_bytes) : null,
        hint: "Such as 100G. The holes in files count too.",
      },
      { name: "files", label: "Files and directories", optional: true, value: directory.quota_files || null, inputmode: "numeric" },
    ],
    verb: "Save",
    request: ({ bytes = "0", files = "0" }) => [
      "PATCH",
      path`directory/quota?path=${directory.path}`,
      { quota_bytes: parseSize(bytes), quota_files: parseCount(files) },
    ],
    command: ({ bytes = "0", files = "0" }) => {
      const limit = text => (Number(text) === 0 ? "none" : text);
      return ["attr set", "-p", directory.path, assignments({ "quota-bytes": limit(bytes), "quota-files": limit(files) })];
    },
    done: `Set the quota of ${directory.path}.`,
  }));

export function layoutButton(directory) {
  const old = {
    replicas: `${directory.replicas}:${directory.min_replicas}`,
    "failure-domain": directory.failure_domain,
    tier: String(directory.tier),
    durability: directory.durability,
    encoding: directory.encoding ?? "none",
  };
  // An unchanged value is left out, because it would overwrite the values of the files below that differ from it.
  const changes = ({ replicas, minimum, domain, tier, durability, encoding }) => {
    const chosen = { replicas: `${replicas}:${minimum}`, "failure-domain": domain, tier, durability, encoding };
    return Object.fromEntries(Object.entries(chosen).filter(([name, value]) => value !== old[name]));
  };
  const body = values => {
    const changed = changes(values);
    if (Object.keys(changed).length === 0) throw new Error("No setting has been changed.");
    return {
      ...(changed.replicas && { replicas: parseCount(values.replicas), min_replicas: parseCount(values.minimum) }),
      failure_domain: changed["failure-domain"],
      tier: changed.tier && Number(changed.tier),
      durability: changed.durability,
      encoding: changed.encoding,
      recursive: values.recursive,
    };
  };
  const loses = ({ replicas }) =>
    Number(replicas) === 1 && directory.replicas > 1 && "With one replica, the failure of one disk loses data.";
  return attributeButton(directory, "Change layout", () => ({
    title: `Change the layout of ${directory.path}`,
    text: "The files and directories that are created in it later get this layout.",
    fields: [
      { name: "replicas", label: "Replicas", value: directory.replicas, inputmode: "numeric" },
      {
        name: "minimum",
        sentAs: "min_replicas",
        label: "Replicas that a write needs",
        value: directory.min_replicas,
        inputmode: "numeric",
      },
      { name: "domain", label: "Failure domain", value: old["failure-domain"], choices: FAILURE_DOMAINS },
      { name: "tier", label: "Tier", value: old.tier, choices: ["0", "1", "2", "3"] },
      { name: "durability", label: "Durability", value: old.durability, choices: DURABILITIES },
      { name: "encoding", label: "Erasure coding", value: old.encoding, hint: "Data and parity shards, such as 4+2, or `none`." },
      {
        name: "recursive",
        type: "checkbox",
        label: `Also change everything below it${volumesToo(directory)}`,
        hint: "Only the settings that you have changed are applied. The replicas follow in the background.",
      },
    ],
    loses,
    verb: "Save",
    request: values => ["PATCH", path`directory/layout?path=${directory.path}`, body(values)],
    command: values => ["attr set", "-p", values.recursive && "-R", directory.path, assignments(changes(values))],
  }));
}
