// The page of the mirrors to and from other clusters.

import { operatorButton } from "../actions.js";
import { list, path } from "../api.js";
import { show, useList } from "../data.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, dateTime, namesOf, sentence, some } from "../format.js";
import { alert, card, menu, note, progress, relative, stateBadge, table } from "../ui.js";
import { every, intervalField, intervalText, option, parseInterval, parseList, parseSize, sizeText } from "../values.js";
import { peerCard } from "./mirror-peers.js";

const STATES = {
  ok: ["good", "OK"],
  initial: ["info", "First transfer"],
  waiting: ["idle", "Waiting"],
  switching: ["info", "Switching"],
  paused: ["warn", "Paused"],
  failing: ["bad", "Failing"],
  overdue: ["bad", "Overdue"],
  conflict: ["bad", "Conflict"],
};
const PROBLEMS_SHOWN = 3;

const timing = (interval, rate) => [
  intervalField(["30s", "1m", "5m", "15m", "1h", "1d"], intervalText(interval)),
  { name: "rate", label: "Most bytes per second", optional: true, value: rate && sizeText(rate), hint: "Such as 20M." },
];

async function add() {
  const peers = (await list("v2/mirror-peers")).filter(peer => peer.paired);
  if (!peers.length) throw new Error("This cluster has no peer yet. An administrator can add one below.");
  return {
    title: "Add a mirror",
    text: "The peer gets a read-only copy of the volumes, all from one instant.",
    fields: [
      { name: "name", label: "Name" },
      { name: "volumes", label: "Volumes", hint: "Separated by spaces." },
      { name: "peer", label: "Peer", choices: namesOf(peers) },
      ...timing(60),
    ],
    verb: "Add",
    request: ({ name, volumes, peer, interval, rate }) => [
      "POST",
      "mirrors",
      { name, peer, volumes: parseList(volumes), interval: parseInterval(interval), rate: rate && parseSize(rate) },
    ],
    command: ({ name, volumes, peer, interval, rate }) => [
      "mirror add",
      parseList(volumes),
      "--name",
      name,
      "--peer",
      peer,
      "--every",
      interval,
      option("--rate", rate),
    ],
    done: ({ name }) => `Added mirror ${name}. Its first transfer runs in the background.`,
  };
}

function buttons({ name, role, state, peer, volumes, joining, paused, interval, rate, last_complete: complete }) {
  const route = path`mirrors/${name}`;
  const step = (verb, word, rest) => {
    const usual = {
      title: `${verb}: mirror ${name}`,
      verb,
      confirm: name,
      request: () => ["POST", `${route}/${word}`],
      command: () => ["mirror", word, name],
    };
    return operatorButton(verb, `mirror ${name}`, () => ({ ...usual, ...rest }), rest?.loses ? ".destroy" : "");
  };
  const remove = step("Remove", "remove", {
    loses: `The copy gets no further changes, and a new mirror would send everything again. The volumes here stay${role === "copy" && (!complete || state === "conflict") ? ", but may be incomplete or inconsistent" : ", and are writable"}.`,
    fields: [
      role === "copy" && {
        name: "asIs",
        label: "Keep the present content",
        type: "checkbox",
        hint: "For use if the volumes cannot return to the last complete copy, as in a full cluster. They may then be incomplete.",
      },
    ],
    request: ({ asIs }) => ["DELETE", asIs ? `${route}?as_is=true` : route],
    command: ({ asIs }) => ["mirror remove", name, option("--as-is", asIs)],
    done: `Removed mirror ${name}.`,
  });
  const switchOver = step("Switch over", "switch", {
    text: `Stop the guests first. ${peer} gets the last changes and becomes the primary. The volumes here become read-only.`,
    isDangerous: true,
  });
  const promote = step("Promote", "promote", {
    text:
      state === "conflict"
        ? `Do this in the cluster with the better data, and fail back in the other.`
        : `Do this only if ${peer} is gone. While it works, switch over there, which loses nothing.`,
    fields: [
      role === "copy" && {
        name: "asIs",
        label: "Keep the present content",
        type: "checkbox",
        hint: "For use after a restore of the metadata, or without a usable copy. Check the volumes in the guest afterwards.",
      },
    ],
    loses: ({ asIs }) =>
      role === "copy" && complete && !asIs
        ? `The volumes here return to the newest complete copy. They lack everything that was written in ${peer} since ${dateTime(complete)}, or here.`
        : `The volumes here lack what has not arrived from ${peer}.`,
    isDangerous: true,
    request: ({ asIs }) => ["POST", `${route}/promote`, { force: true, as_is: asIs }],
    command: ({ asIs }) => ["mirror promote", name, "--force", option("--as-is", asIs)],
  });
  const failBack = step("Fail back", "failback", {
    text: `Do this only if ${peer} is the primary and has the better data. Stop the guests here first.`,
    loses: `The volumes here get the content from ${peer}. Their present content stays only in snapshots named unsent-*.`,
  });
  if (state === "conflict") return menu(`mirror ${name}`, promote, failBack, remove);
  if (role === "copy") {
    const test = step("Test", "test", {
      text: "This makes writable clones of the newest complete copy, for a drill. The mirror goes on.",
      fields: [{ name: "suffix", label: "Suffix for the clones' names", value: "test" }],
      request: values => ["POST", `${route}/test`, values],
      command: ({ suffix }) => ["mirror test", name, "--suffix", suffix],
      done: ({ volumes }) => `Created ${some(volumes)}.`,
    });
    return [state === "switching" ? switchOver : test, menu(`mirror ${name}`, promote, remove)];
  }
  const change = step("Change", "set", {
    fields: timing(interval, rate),
    request: values => ["PATCH", route, { interval: parseInterval(values.interval), rate: parseSize(values.rate ?? "0") }],
    command: values => ["mirror set", name, "--every", values.interval, "--rate", values.rate ?? 0],
    done: `Changed mirror ${name}.`,
  });
  const members = [...volumes, ...joining];
  const lacking = (all, others, flag) => all.filter(volume => !others.includes(volume)).flatMap(volume => [flag, volume]);
  const changeVolumes = step("Volumes", "set", {
    text: `Only the added volumes are sent. The copy of a removed one stays in ${peer} as an ordinary volume.`,
    fields: [{ name: "volumes", label: "Volumes", value: members.join(" "), hint: "Separated by spaces." }],
    verb: "Change",
    request: values => ["PATCH", route, { volumes: parseList(values.volumes) }],
    command: values => [
      "mirror set",
      name,
      lacking(parseList(values.volumes), members, "--add"),
      lacking(members, parseList(values.volumes), "--remove"),
    ],
    done: `Changed the volumes of mirror ${name}.`,
  });
  const verb = paused ? "Resume" : "Pause";
  const pause = step(verb, verb.toLowerCase(), { request: () => ["PATCH", route, { paused: !paused }], done: `${verb}d mirror ${name}.` });
  return [step("Send now", "sync"), menu(`mirror ${name}`, change, changeVolumes, pause, switchOver, remove)];
}

const COLUMNS = [
  ["Mirror", mirror => [h("b", mirror.name), mirror.volumes.join() !== mirror.name && note(some(mirror.volumes, 3))]],
  ["State", mirror => stateBadge(STATES, mirror.state), ".state"],
  ["This cluster", ({ role, peer }) => [sentence(role), note(role === "copy" ? `receives from ${peer}` : `sends to ${peer}`)], ".half"],
  [
    "Newest complete copy",
    mirror => [mirror.last_complete ? relative(mirror.last_complete) : "None yet", note(every(mirror.interval).toLowerCase())],
    ".half",
  ],
  [
    "Transfer",
    ({ name, progress: own }) =>
      own ? [progress(`Transfer of ${name}`, own.done, own.total), note(`${bytes(own.done)} of ${bytes(own.total)}`)] : UNKNOWN,
    ".usage",
  ],
  ["", buttons, ".actions"],
];

function mirrorTable(all) {
  const failing = all.filter(mirror => mirror.problem);
  return [
    h(
      "div.page",
      failing.slice(0, PROBLEMS_SHOWN).map(mirror => alert("warn", mirror.problem.message)),
    ),
    table(
      "Mirrors",
      COLUMNS,
      [...failing, ...all.filter(mirror => !mirror.problem)],
      "A mirror keeps a copy of volumes in another cluster. There are none.",
    ),
  ];
}

export const mirrorsPage = {
  title: "Mirrors",
  needsLeader: true,
  needsLogin: true,
  draw: () => [card("Mirrors", operatorButton("Add mirror", null, add, ".primary"), show(useList("mirrors"), mirrorTable)), peerCard()],
};
