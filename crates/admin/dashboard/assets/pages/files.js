// The page of the cluster's directories. Its address has the path of one, as a single segment.

import { get, path } from "../api.js";
import { show, use } from "../data.js";
import { ask } from "../dialogs.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, number, sentence } from "../format.js";
import { bar, button, card, facts, note, table, usageTone } from "../ui.js";
import { createDirectoryButton, layoutButton, quotaButton } from "./directory-actions.js";
import { directorySnapshotCard } from "./directory-snapshots.js";

/** A directory may have millions of entries, so the page reads only the start of a long list. */
const REQUESTS_MAX = 5;
const LIST_MAX_AGE_MS = 15_000;

export const directoryLink = (directory, text = directory) => h("a", { href: path`#/files/${directory}` }, text);

async function loadChildren(route, abort) {
  let page = await get(route, abort);
  const { items } = page;
  for (let requests = 1; page.next && requests < REQUESTS_MAX; requests++) {
    page = await get(route + path`&after=${page.next}`, abort);
    items.push(...page.items);
  }
  return { items, isComplete: !page.next };
}

export function breadcrumbs(directory, link = directoryLink) {
  const names = directory.split("/").filter(Boolean);
  const crumb = (name, index) => {
    const isLast = index === names.length - 1;
    return [h("span.slash", " / "), isLast ? name : link(`/${names.slice(0, index + 1).join("/")}`, name)];
  };
  return names.length === 0 ? "Root" : [link("/", "Root"), names.map(crumb)];
}

function usage(used, limit, format) {
  if (used === null) return UNKNOWN;
  if (!limit) return format(used);
  return [`${format(used)} of ${format(limit)}`, bar([[usageTone(used / limit), Math.min(used / limit, 1)]])];
}

const size = directory => usage(directory.used_bytes, directory.quota_bytes, bytes);
const entries = directory => usage(directory.used_files, directory.quota_files, number);

function summary(directory) {
  const left = [
    directory.available_bytes !== null && bytes(directory.available_bytes),
    directory.available_files !== null && `${number(directory.available_files)} more files`,
  ];
  return card(
    breadcrumbs(directory.path),
    [quotaButton(directory), layoutButton(directory)],
    facts([
      ["Size", size(directory)],
      ["Files and directories", entries(directory)],
      ["The quotas leave", left.filter(Boolean).join(", ") || "No limit"],
      ["Replicas", `${directory.replicas}, of which a write needs ${directory.min_replicas}`],
      ["Failure domain", sentence(directory.failure_domain ?? UNKNOWN)],
      ["Tier", String(directory.tier)],
      ["Durability", sentence(directory.durability)],
      ["Erasure coding", directory.encoding ?? "None"],
    ]),
    directory.path === "/" && note("The figures of the root include the volumes."),
  );
}

async function openByPath() {
  let wanted;
  const submit = async values => {
    wanted = (await get(path`v2/directory?path=${values.path}`)).path;
  };
  const fields = [{ name: "path", label: "Path in the cluster", placeholder: "/projects/web" }];
  if (await ask({ title: "Go to a directory", fields, verb: "Go", submit })) location.hash = path`#/files/${wanted}`;
}

function childrenCard(directory) {
  const name = child => (child.path ? h("b", directoryLink(child.path, child.name)) : [child.name, note("Its name is not UTF-8.")]);
  const columns = [
    ["Directory", name],
    ["Size", size, ".medium.half"],
    ["Files and directories", entries, ".medium.half"],
  ];
  const draw = ({ items, isComplete }) => [
    table("Directories", columns, items, isComplete ? "It has no subdirectories." : "Its first entries are all files."),
    !isComplete && note('The directory has too many entries to list them all. Reach the others with "Go to".'),
  ];
  const children = use(path`v2/directories?path=${directory}`, { load: loadChildren, maxAgeMs: LIST_MAX_AGE_MS });
  return card("Directories", [button("Go to", null, openByPath), createDirectoryButton(directory)], show(children, draw));
}

export const filesPage = {
  title: "Files",
  needsLeader: true,
  needsLogin: true,
  draw(_, argument) {
    const wanted = argument || "/";
    const result = use(path`v2/directory?path=${wanted}`);
    if (result.error) return card(breadcrumbs(wanted), null, show(result));
    return show(result, directory => [
      summary(directory),
      childrenCard(directory.path),
      directory.path !== "/" && directorySnapshotCard(directory.path),
    ]);
  },
};
