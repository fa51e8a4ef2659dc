// The actions on HA resources and their nodes.

import { adminButton, operatorButton } from "../actions.js";
import { path } from "../api.js";
import { menu } from "../ui.js";
import { option, parseList } from "../values.js";

/** A shell splits the words and expands the variables, and `exec` leaves the program as the only process. */
const wordsOf = line => line && ["/bin/sh", "-c", `exec ${line}`];

export function addServiceButton() {
  const hasCommand = ({ line }) => Boolean(line);
  const add = () => ({
    title: "Add a service",
    text: "It runs on one node, and moves to another when that fails. It needs a command, an address or a volume.",
    fields: [
      { name: "name", label: "Name" },
      { name: "addresses", label: "Addresses", optional: true, hint: "They move with the service. Write them like `10.0.0.50/24`." },
      { name: "volumes", label: "Volumes", optional: true, hint: "Write them like `db:/srv/db`. A blank volume is formatted with ext4." },
      { name: "line", sentAs: "command", label: "Command", optional: true, hint: "It must stay in the foreground, and exist on every node." },
      { name: "user", label: "Run as", optional: true, when: hasCommand, hint: "By default, it runs as root." },
      { name: "check", sentAs: "check_command", label: "Health check", optional: true, when: hasCommand, hint: "A shell command." },
    ],
    verb: "Add",
    request: ({ name, addresses, volumes, line, user, check }) => [
      "POST",
      "ha/resources",
      { name, addresses: parseList(addresses), volumes: parseList(volumes), command: wordsOf(line), user, check_command: check },
    ],
    command: ({ name, addresses, volumes, line, user, check }) => [
      "ha add",
      name,
      option("--vip", parseList(addresses)),
      option("--volume", parseList(volumes)),
      option("--user", user),
      option("--check-command", check),
      line && ["--", wordsOf(line)],
    ],
  });
  return adminButton("Add service", null, add, ".primary");
}

function stateButton(verb, name, text) {
  const action = verb.toLowerCase();
  return operatorButton(verb, name, () => ({
    title: `${verb} ${name}`,
    text,
    verb,
    request: () => ["POST", path`ha/resources/${name}/${action}`],
    command: () => ["ha", action, name],
  }));
}

function removeButton(name) {
  return adminButton("Remove", name, () => ({
    title: `Remove ${name}`,
    text: "It is stopped first. Its volumes stay.",
    isDangerous: true,
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", path`ha/resources/${name}`],
    command: () => ["ha remove", name],
    done: `Removed ${name}.`,
  }));
}

export function resourceButtons(resource, nodes) {
  const { name, state } = resource;
  const stop = state !== "stopped" && stateButton("Stop", name, "What depends on it stops too. It stays stopped until you start it.");
  const restart = state === "running" && stateButton("Restart", name, "What depends on it restarts too.");
  return [state === "stopped" && stateButton("Start", name), moveButton(resource, nodes), menu(name, stop, restart, removeButton(name))];
}

export function cleanUpButton({ resource, node }) {
  return operatorButton("Clean up", `${resource} on ${node}`, () => ({
    title: `Forget the failures of ${resource} on ${node}`,
    text: "Correct their cause first. The resource may then run there again.",
    verb: "Clean up",
    request: () => ["POST", path`ha/resources/${resource}/cleanup`, { node }],
    command: () => ["ha cleanup", resource, "--on", node],
    done: `Cleaned up ${resource} on ${node}.`,
  }));
}

function moveButton({ name, state, nodes: current }, nodes) {
  const others = nodes.filter(node => node.state === "online" && !current.includes(node.name));
  const move = () => ({
    title: `Move ${name}`,
    text: "Unless it can migrate, it stops here and starts on the other node. No constraint is left behind.",
    fields: [{ name: "node", label: "To", choices: [["", "The best other node"], ...others.map(node => node.name)] }],
    verb: "Move",
    request: ({ node }) => ["POST", path`ha/resources/${name}/move`, { node }],
    command: ({ node }) => ["ha move", name, node],
  });
  return state === "running" && operatorButton("Move", name, move);
}

export function standbyButton({ name, state }) {
  const route = path`ha/nodes/${name}/standby`;
  if (state === "standby") {
    return operatorButton("Bring online", name, () => ({
      title: `Bring ${name} online`,
      verb: "Bring online",
      request: () => ["DELETE", route],
      command: () => ["ha node online", name],
      done: `Node ${name} may run resources again.`,
    }));
  }
  return operatorButton("Standby", name, () => ({
    title: `Put ${name} on standby`,
    text: "Its resources move to other nodes, or stop if no other node can run them.",
    verb: "Put on standby",
    request: () => ["PUT", route],
    command: () => ["ha node standby", name],
    done: `Standby was requested for node ${name}.`,
  }));
}
