// The disks of a host, and the actions that add, replace and remove them.

import { adminButton, perform } from "../actions.js";
import { get, path } from "../api.js";
import { h } from "../dom.js";
import { UNKNOWN, bytes, count, latency, number, rates, sentence } from "../format.js";
import { alert, badge, bar, message, note, stateBadge, table, usageTone } from "../ui.js";

const DISK_STATES = {
  active: ["good", "Active"],
  inactive: ["bad", "Not responding"],
  offline: ["bad", "Offline"],
  failed: ["bad", "Failed"],
  full: ["bad", "Full"],
  releasing: ["info", "Draining"],
  slow: ["warn", "Slow"],
  maintenance: ["info", "Maintenance"],
};
const SMART = { ok: ["good", "OK"], warning: ["warn", "Warning"], failing: ["bad", "Failing"] };

function devices(disk) {
  const describe = ({ path, model, serial }) => [h("b", path), model && note(model), serial && note(`serial ${serial}`)];
  return disk.devices.length ? disk.devices.map(device => h("div", describe(device))) : UNKNOWN;
}

const smartHealth = ({ health, reason, devices }) =>
  health === "unknown" && !devices.length ? UNKNOWN : [stateBadge(SMART, health), reason && note(message(reason))];

function diskState({ state, alive, last_error: error, integrity }) {
  const shown = state === "failed" && /no space|no free map leaves/i.test(error) ? "full" : state;
  const [tone, name] = DISK_STATES[error.startsWith("disk failed") && state !== "releasing" ? "failed" : shown] ?? ["idle", state];
  const isSilent = !alive && tone !== "bad";
  return [
    badge(tone, name),
    isSilent && note("not responding"),
    error && note(error),
    integrity.lost > 0 && note(count(integrity.lost, "lost block")),
  ];
}

function diskUsage({ alive, allocated, free }) {
  if (!alive) return UNKNOWN;
  const share = allocated / Math.max(allocated + free, 1);
  return [bar([[usageTone(share), share]]), note(`${bytes(allocated)} of ${bytes(allocated + free)}`)];
}

/** A server that does not respond has only old figures. */
function diskLoad({ alive, load }) {
  if (!alive) return UNKNOWN;
  const { iops, throughput, latency: mean } = rates(load);
  return [mean === null ? UNKNOWN : latency(mean), note(`${number(iops)} IOPS, ${bytes(throughput)}/s`)];
}

/** The host checks the new disk first, and the user then confirms exactly what it has found. */
async function chooseDisk({ host, title, verb, check, route, command, sequel }) {
  const { devices: all = [], error } = await get(path`v2/hosts/${host}/devices`).catch(error => ({ error }));
  const choices = all
    .filter(device => device.usable)
    .map(({ path, size, model, serial }) => [path, [path, bytes(size), model, serial].filter(Boolean).join(", ")]);
  const others = all.filter(device => !device.usable);
  const pathOf = values => values.device ?? values.path;
  const confirm = ({ message: finding, warnings, disk, needs_formatting: isFormatted }, values) =>
    perform({
      title,
      text: `${finding} ${sequel}`,
      content: warnings.map(warning => alert("warn", warning)),
      loses: isFormatted && "The device is formatted, which destroys all data on it.",
      confirm: pathOf(values),
      verb: isFormatted ? `Format and ${verb}` : sentence(verb),
      request: () => ["POST", route, { path: pathOf(values), disk }],
      command: () => [...command, pathOf(values)],
      commandHost: host,
    });
  return {
    title,
    text: `${choices.length || error ? "" : "The host has no empty device. "}The first step only checks the new disk.`,
    content: [
      error && alert("warn", error.message),
      others.length > 0 &&
        h(
          "details",
          h("summary", `${count(others.length, "device")} cannot be used`),
          others.map(device => note(message(`\`${device.path}\` ${device.reason}`))),
        ),
    ],
    fields: [
      choices.length > 0 && { name: "device", label: `New disk on ${host}`, choices: [...choices, ["", "Another path"]] },
      {
        name: "path",
        label: "Path",
        when: ({ device }) => !device,
        hint: "An empty block device, or the mount point of an empty file system.",
      },
    ],
    verb: "Check",
    request: values => ["POST", check, { path: pathOf(values) }],
    command: values => [...command, pathOf(values)],
    commandHost: host,
    next: confirm,
  };
}

export function addDiskButton(host) {
  const [route, sequel] = [path`hosts/${host}/disks`, "Data moves to it in the background."];
  return adminButton("Add disk", host, () =>
    chooseDisk({ host, title: `Add a disk to ${host}`, verb: "add", check: `${route}/check`, route, command: ["disk add"], sequel }),
  );
}

function diskButtons(host, { id, state, replicas }) {
  const [route, subject] = [`disks/${id}`, `disk ${id}`];
  const keep = () => ({
    title: `Keep ${subject}`,
    text: "It accepts replicas again. Those that have moved stay where they are.",
    verb: "Keep it",
    request: () => ["DELETE", `${route}/drain`],
    command: () => ["cs remove", "--undo", id],
  });
  const remove = () => ({
    title: `Remove ${subject}`,
    text: `The cluster first rebuilds its ${count(replicas, "replica")} on other disks. You can cancel until then.`,
    loses: `The disk leaves ${host} for good, and the cluster loses its capacity.`,
    confirm: id,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["disk remove", id],
  });
  const sequel = "The old disk is removed once its replicas have been rebuilt.";
  const replace = () =>
    chooseDisk({
      host,
      title: `Replace ${subject}`,
      verb: "replace",
      check: `${route}/check`,
      route: `${route}/replace`,
      command: ["disk replace", id],
      sequel,
    });
  if (state === "releasing") return adminButton("Keep", subject, keep);
  return [adminButton("Replace", subject, replace), adminButton("Remove", subject, remove, ".destroy")];
}

/** Each server has its `disk`. */
export function diskTable(host, servers) {
  const columns = [
    ["Disk", server => [h("b", `Disk ${server.id}`), note(`tier ${server.site.tier}, ${count(server.replicas, "replica")}`)]],
    ["Device", server => devices(server.disk), ".half"],
    ["State", diskState, ".state"],
    ["SMART", server => smartHealth(server.disk), ".half"],
    ["Space", diskUsage, ".wide.half"],
    ["Latency", diskLoad, ".half"],
    ["", server => diskButtons(host, server), ".actions"],
  ];
  return h("div.disks", table(`Disks of ${host}`, columns, servers));
}
