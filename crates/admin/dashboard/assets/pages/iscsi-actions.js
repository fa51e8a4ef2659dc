// The actions on iSCSI targets.

import { operatorButton } from "../actions.js";
import { get, path } from "../api.js";
import { namesOf } from "../format.js";
import { menu } from "../ui.js";
import { option, requireNew } from "../values.js";

const routeOf = target => path`iscsi/targets/${target.name}`;
const commandOn = (target, word, ...rest) => ["iscsi", word, "-t", target.name, rest];
const isUnprotected = ({ accounts, acl }) => accounts.length + acl.length === 0;

export function createTargetButton(existing) {
  const create = () => ({
    title: "Create an iSCSI target",
    text: "Then add a LUN, a CHAP account and a portal on each gateway's node, and start it.",
    fields: [{ name: "name", label: "Name", hint: "Lower-case letters, digits, dots and hyphens." }],
    verb: "Create",
    request: ({ name }) => ["PUT", path`iscsi/targets/${requireNew(name, existing)}`, {}],
    command: ({ name }) => ["iscsi create", "-n", name],
    done: ({ iqn }) => `Created target ${iqn}.`,
  });
  return operatorButton("Create target", null, create, ".primary");
}

const addLun = target => async () => ({
  title: `Add a LUN to ${target.name}`,
  fields: [
    { name: "volume", label: "Volume", suggestions: namesOf((await get("v1/volume-summaries")).volumes) },
    { name: "lun", label: "LUN", value: Math.max(-1, ...target.luns.map(lun => lun.number)) + 1, inputmode: "numeric" },
    { name: "isReadOnly", label: "Read-only", type: "checkbox" },
  ],
  verb: "Add",
  request: ({ volume, lun, isReadOnly }) => ["PUT", routeOf(target) + path`/luns/${lun}`, { volume, read_only: isReadOnly }],
  command: ({ volume, lun, isReadOnly }) => commandOn(target, "lun-add", "-l", lun, "--volume", volume, option("--read-only", isReadOnly)),
  done: "Added the LUN.",
});

const addAccount = target => () => ({
  title: `Add a CHAP account to ${target.name}`,
  text: "Once a target has an account, every initiator must authenticate. An existing account gets the new secret.",
  fields: [
    { name: "user", label: "CHAP name" },
    { name: "secret", label: "Secret", type: "password", hint: "Windows needs 12 to 16 characters." },
  ],
  verb: "Add",
  request: ({ user, secret }) => ["PUT", routeOf(target) + path`/accounts/${user}`, { secret }],
  command: ({ user }) => commandOn(target, "account-add", "-u", user),
  done: "Saved the account.",
});

const allowInitiator = target => () => ({
  title: `Allow an initiator on ${target.name}`,
  text: "Once a target has such a list, no other initiator can log in.",
  fields: [{ name: "initiator", label: "The initiator's IQN" }],
  verb: "Allow",
  request: ({ initiator }) => ["PUT", routeOf(target) + path`/initiators/${initiator}`],
  command: ({ initiator }) => commandOn(target, "acl-add", "-i", initiator),
  done: "Allowed the initiator.",
});

function withPort(address) {
  if (/^(\[.*\]|[^:]*):\d+$/.test(address)) return address;
  return /^[^[]*:/.test(address) ? `[${address}]:3260` : `${address}:3260`;
}

const addPortal = (target, nodes) => () => {
  if (!nodes.length) throw new Error("A portal needs a node, but no host runs `pstorage agent`.");
  return {
    title: `Add a portal to ${target.name}`,
    fields: [
      { name: "node", label: "Node", choices: namesOf(nodes) },
      {
        name: "address",
        label: "An address of that node",
        hint: "ADDRESS or ADDRESS:PORT. The default port is 3260.",
        suggestions: [...new Set(nodes.flatMap(node => node.addresses))],
      },
    ],
    verb: "Add",
    request: ({ node, address }) => ["PUT", routeOf(target) + path`/portals/${node}/${withPort(address)}`],
    command: ({ node, address }) => commandOn(target, "portal-add", "--node", node, "-a", address),
    done: "Added the portal.",
  };
};

export function targetButtons(target, nodes) {
  const { name } = target;
  const start = () => ({
    title: `Start ${name}`,
    text: "The nodes of its portals run its gateways.",
    fields: [
      isUnprotected(target) && {
        name: "insecure",
        label: "Let any initiator log in",
        type: "checkbox",
        hint: "The target has no CHAP account and no list of initiators.",
      },
    ],
    verb: "Start",
    request: values => ["POST", `${routeOf(target)}/start`, values],
    command: ({ insecure }) => commandOn(target, "start", option("--insecure", insecure)),
    done: `Started target ${name}.`,
  });
  const stop = () => ({
    title: `Stop ${name}`,
    loses: "All its initiators lose their disks until you start it again.",
    confirm: name,
    verb: "Stop",
    request: () => ["POST", `${routeOf(target)}/stop`],
    command: () => commandOn(target, "stop"),
    done: `Stopped target ${name}.`,
  });
  const remove = () => ({
    title: `Delete target ${name}`,
    loses: "Its LUN numbers, reservations, accounts and portals are lost. Its volumes stay.",
    confirm: name,
    verb: "Delete",
    request: () => ["DELETE", routeOf(target)],
    command: () => commandOn(target, "delete"),
    done: `Deleted target ${name}.`,
  });
  const rare = [
    operatorButton("Add CHAP account", name, addAccount(target)),
    operatorButton("Allow initiator", name, allowInitiator(target)),
    target.started ? operatorButton("Stop", name, stop, ".destroy") : operatorButton("Delete", name, remove, ".destroy"),
  ];
  return [
    operatorButton("Add LUN", name, addLun(target)),
    operatorButton("Add portal", name, addPortal(target, nodes)),
    !target.started && target.ports.some(port => port.managed) && operatorButton("Start", name, start),
    menu(name, rare),
  ];
}

function removeButton(target, part, loses, route, ...command) {
  const remove = () => ({
    title: `Remove ${part} from ${target.name}`,
    loses,
    confirm: target.name,
    verb: "Remove",
    request: () => ["DELETE", routeOf(target) + route],
    command: () => commandOn(target, ...command),
    done: `Removed ${part}.`,
  });
  return operatorButton("Remove", `${part} of ${target.name}`, remove, ".quiet");
}

export const removeLunButton = (target, { number: lun, volume }) =>
  removeButton(
    target,
    `LUN ${lun}`,
    `Initiators lose this disk, and its reservations are lost. The volume ${volume} stays.`,
    `/luns/${lun}`,
    "lun-delete",
    "-l",
    lun,
  );

export const removePortalButton = (target, node, portal) =>
  removeButton(
    target,
    `portal ${portal}`,
    "Initiators lose this path.",
    path`/portals/${node}/${portal}`,
    "portal-delete",
    "--node",
    node,
    "-a",
    portal,
  );

export function removeAccountButton(target, user) {
  const loses = `Its sessions end.${target.accounts.length === 1 ? " It is the last account, so initiators no longer have to authenticate." : ""}`;
  return removeButton(target, `account ${user}`, loses, path`/accounts/${user}`, "account-delete", "-u", user);
}

export function removeInitiatorButton(target, initiator) {
  const loses =
    target.acl.length === 1
      ? "It is the last entry, so the target no longer checks the names of initiators."
      : "This initiator loses its disks.";
  return removeButton(target, initiator, loses, path`/initiators/${initiator}`, "acl-delete", "-i", initiator);
}
