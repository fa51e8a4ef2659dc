// The actions that verify stored data against its checksums.

import { operatorButton } from "../actions.js";
import { path } from "../api.js";

const EFFECT = "Each replica is read and verified, and corrupt blocks are repaired from the other replicas.";

export function scrubClusterButton() {
  return operatorButton("Scrub now", null, () => ({
    title: "Scrub the cluster",
    text: `${EFFECT} It runs in the background, as the job \`scrub\`.`,
    verb: "Start",
    request: () => ["POST", "scrub"],
    command: () => ["scrub", "--now"],
    done: "The scrub has started.",
  }));
}

export function scrubVolumeButton({ name }) {
  return operatorButton("Scrub", name, () => ({
    title: `Scrub ${name}`,
    text: `${EFFECT} The volume may be in use.`,
    verb: "Start",
    request: () => ["POST", path`volumes/${name}/scrub`],
    command: () => ["scrub", `/.volumes/${name}`],
  }));
}
