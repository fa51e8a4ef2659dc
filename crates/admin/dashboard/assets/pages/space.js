// The page that shows what holds the used disk space. Its address has the path of a directory, as a single segment.

import { path } from "../api.js";
import { show, use } from "../data.js";
import { h, reload } from "../dom.js";
import { bytes, number } from "../format.js";
import { alert, bar, button, card, message, note, table, volumeLink } from "../ui.js";
import { breadcrumbs } from "./files.js";

/** Measuring asks the chunk servers about every chunk. */
const MAX_AGE_MS = 300_000;
/** The volumes of these holders may have no page. */
const WITHOUT_PAGE = ["deleted_volume", "clone_base", "open_deleted_file", "removal"];

const spaceLink = (directory, text = directory) => h("a", { href: path`#/space/${directory}` }, text);

function amounts(total) {
  const used = row => [bytes(row.used_bytes), bar([["info", total ? row.used_bytes / total : 0]])];
  return [
    ["Used", used, ".medium.half"],
    ["Freeable", row => (row.freeable_bytes === undefined ? "" : bytes(row.freeable_bytes)), ".number"],
  ];
}

function holdersCard(all) {
  const overhead = all.overhead_bytes === null ? [] : [{ label: "overhead", used_bytes: all.overhead_bytes }];
  const columns = [
    ["Holder", row => h("b", message(row.label))],
    ...amounts(all.total_bytes),
    ["To free it", row => (row.remedy ? message(row.remedy) : "")],
  ];
  const trash = all.trash_bytes ? ` The trash has another ${bytes(all.trash_bytes)}, which gives way to writes.` : "";
  return card(
    breadcrumbs(all.path, spaceLink),
    button("Measure again", null, reload),
    table("Holders", columns, [...all.holders, ...overhead], "Nothing is stored here."),
    note(`${bytes(all.total_bytes)} in all, including replicas. Other holders may share the space that is not freeable.${trash}`),
  );
}

function partsCard(all) {
  const name = ({ volume, directory, holder }) => {
    if (volume !== null) return WITHOUT_PAGE.includes(holder) ? volume : volumeLink(volume);
    return directory === all.path ? [directory, note("The files directly in it")] : spaceLink(directory);
  };
  const columns = [["Volume or directory", row => h("b", name(row))], ["Holder", row => message(row.label)], ...amounts(all.total_bytes)];
  return card(
    "By volume and directory",
    null,
    table("Parts", columns, all.parts, "Nothing is stored here."),
    all.omitted_parts > 0 && note(`Smaller parts that are not listed: ${number(all.omitted_parts)}.`),
  );
}

const unmeasured = ({ unmeasured_disks: ids }) =>
  ids.length > 0 && alert("warn", `The space on these disks is not included, because they did not answer: ${ids.join(", ")}.`);

export const spacePage = {
  title: "Space",
  needsLeader: true,
  needsLogin: true,
  draw(_, argument) {
    const wanted = argument || "/";
    const result = use(path`v2/space/breakdown?path=${wanted}`, { maxAgeMs: MAX_AGE_MS });
    if (result.error) return card(breadcrumbs(wanted, spaceLink), null, show(result));
    return show(result, all => [unmeasured(all), holdersCard(all), partsCard(all)]);
  },
};
