// The page of the iSCSI targets.

import { show, use } from "../data.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, count, sentence } from "../format.js";
import { badge, card, empty, facts, keyed, note, table, volumeLink } from "../ui.js";
import {
  createTargetButton,
  removeAccountButton,
  removeInitiatorButton,
  removeLunButton,
  removePortalButton,
  targetButtons,
} from "./iscsi-actions.js";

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

function targetCard(target, nodes) {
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
    [
      "Gateway",
      port => [
        h("b", `${port.node}, port ${port.id}`),
        port.portals.map(portal => note([portal, port.managed && removePortalButton(target, port.node, portal)])),
      ],
    ],
    ["State", portState, ".state"],
    ["Sessions", sessions],
  ];
  const luns = [
    ["LUN", lun => h("b", `LUN ${lun.number}`)],
    [
      "Volume",
      lun => [volumeLink(lun.volume), note(`${lun.size === null ? "missing" : bytes(lun.size)}${lun.read_only ? ", read-only" : ""}`)],
    ],
    ["Reservation", reservation],
    ["", lun => removeLunButton(target, lun), ".actions"],
  ];
  const access = facts([
    ["IQN", target.iqn],
    ["CHAP accounts", target.accounts.length ? target.accounts.map(user => h("div", user, removeAccountButton(target, user))) : "None"],
    ["Allowed initiators", target.acl.length ? target.acl.map(name => h("div", name, removeInitiatorButton(target, name))) : "Any"],
  ]);
  const tables = [
    table(`Gateways of ${target.name}`, ports, target.ports, "The target has no gateway."),
    table(`LUNs of ${target.name}`, luns, target.luns, "The target has no LUNs."),
  ];
  return keyed(`target-${target.name}`, h("div.target", card(target.name, targetButtons(target, nodes), access, tables)));
}

export const iscsiPage = {
  title: "iSCSI targets",
  label: "iSCSI",
  needsLeader: true,
  draw: status =>
    show(use("v1/iscsi/targets"), ({ targets }) => [
      h("div.heading", h("h2", count(targets.length, "target")), createTargetButton(targets)),
      targets.map(target => targetCard(target, status.coordination?.nodes ?? [])),
      targets.length === 0 && h("div.card", empty("A target offers volumes to ESXi, Windows and other iSCSI initiators.")),
    ]),
};
