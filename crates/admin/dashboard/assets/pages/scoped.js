// What a token with a scope sees in place of the pages that it may not read.

import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { alert, card, stateBadge, table } from "../ui.js";
import { HEALTH, usage } from "./volume-cells.js";

const EXPLANATION =
  "This token has a scope, and is meant for scripts that use the REST API. To manage volumes here, log in as a user, or with a token " +
  "that has a role.";

const COLUMNS = [
  ["Volume", volume => h("b", volume.name)],
  ["Health", volume => stateBadge(HEALTH, volume.health), ".state"],
  ["Used", usage, ".usage"],
];

export function scopedView() {
  const volumes = useList("volumes");
  const draw = all => table("Volumes", COLUMNS, all, "No volume is in its scope.");
  return [alert("info", EXPLANATION), volumes.error?.status !== 403 && card("The volumes of this token", null, show(volumes, draw))];
}
