// The page of the HA resources, with the reason for each placement, and of their nodes.

import { get, path } from "../api.js";
import { show, use } from "../data.js";
import { h, reload } from "../dom.js";
import { UNKNOWN, sentence } from "../format.js";
import { alert, badge, button, card, note, table } from "../ui.js";
import { addServiceButton, cleanUpButton, resourceButtons, standbyButton } from "./ha-actions.js";

const RESOURCE_TONES = { running: "good", stopped: "idle", starting: "info", stopping: "info" };
const NODE_TONES = { online: "good", standby: "info", maintenance: "info", stopping: "info" };
/** Each explanation runs the planner, so those of further resources are fetched on request. */
const EXPLAINED_MAX = 12;
const EXPLANATION_MS = 60_000;
const INFINITY = 1_000_000;

const requested = new Set();
/** The explanations, which hold while the status is `basis`. */
let cache = { basis: null, until: 0, placements: new Map() };

async function load() {
  const status = await get("v1/ha");
  const basis = JSON.stringify(status);
  if (basis !== cache.basis || Date.now() > cache.until) cache = { basis, until: Date.now() + EXPLANATION_MS, placements: new Map() };
  const { placements } = cache;
  const wanted = status.resources.filter(({ name }, index) => !placements.has(name) && (index < EXPLAINED_MAX || requested.has(name)));
  const explain = ({ name }) => get(path`v1/ha/resources/${name}/placement`).catch(error => ({ error: error.message }));
  (await Promise.all(wanted.map(explain))).forEach((placement, index) => placements.set(wanted[index].name, placement));
  return { ...status, placements };
}

const score = value => (Math.abs(value) >= INFINITY ? `${value < 0 ? "-" : "+"}INFINITY` : `${value < 0 ? "" : "+"}${value}`);

function reason(resource, placement) {
  if (!placement) return button("Explain", resource.name, () => requested.add(resource.name) && reload());
  if (placement.error) return note(placement.error);
  const [first] = placement.instances;
  if (!first) return UNKNOWN;
  const choice = ({ winner, runner_up: second, decided_by: rule }) =>
    winner ? `Node ${winner}${second ? `, ahead of ${second}` : ""}: ${rule}` : `No node: ${rule}`;
  const scores = ({ node, score: total, terms }) =>
    note(`${node}: ${score(total)}${terms.length ? ` (${terms.map(term => `${score(term.score)} ${term.source}`).join(", ")})` : ""}`);
  const details = instance => h("div.instance", h("b", instance.resource), ` → ${choice(instance)}`, instance.nodes.map(scores));
  const isElsewhere = first.winner && !resource.nodes.includes(first.winner);
  return h("details", h("summary", isElsewhere && "Planned: ", choice(first)), placement.instances.map(details));
}

function draw({ resources, nodes, controller, failures, warnings, placements }) {
  const resourceColumns = [
    ["Resource", resource => [h("b", resource.name), note([...new Set(resource.members.map(member => member.agent))].join(", "))]],
    ["State", resource => badge(RESOURCE_TONES[resource.state] ?? "bad", sentence(resource.state)), ".state"],
    ["Node", resource => resource.nodes.join(", ") || UNKNOWN],
    ["Why there", resource => reason(resource, placements.get(resource.name)), ".wide"],
    ["", resource => resourceButtons(resource, nodes), ".actions"],
  ];
  const roles = node => [node.name === controller && "controller", node.spare && "spare"].filter(Boolean).join(", ");
  const nodeColumns = [
    ["Node", node => [h("b", node.name), note(roles(node))]],
    ["State", node => badge(NODE_TONES[node.state] ?? "bad", sentence(node.state)), ".state"],
    [
      "Resources",
      node =>
        resources
          .filter(resource => resource.nodes.includes(node.name))
          .map(({ name }) => name)
          .join(", ") || "None",
    ],
    ["", standbyButton, ".actions"],
  ];
  const failureColumns = [
    ["Resource", failure => h("b", failure.resource)],
    ["Node", failure => failure.node],
    ["Operation", failure => failure.operation],
    ["Reason", failure => failure.reason],
    ["", cleanUpButton, ".actions"],
  ];
  return [
    h(
      "div.page",
      warnings.map(warning => alert("warn", warning.message)),
    ),
    card("Resources", addServiceButton(), table("Resources", resourceColumns, resources, "There are no resources.")),
    nodes.length > 0 && card("Nodes", null, table("Nodes", nodeColumns, nodes)),
    failures.length > 0 && card("Failures", null, table("Failures", failureColumns, failures)),
  ];
}

export const haPage = { title: "High availability", label: "HA", needsLeader: true, draw: () => show(use("ha", { load }), draw) };
