// The replicas, tier, access mode and durability of a volume.

import { operatorButton } from "../actions.js";
import { get, path } from "../api.js";
import { option, parseCount } from "../values.js";

export const ACCESS_MODES = [
  ["exclusive", "Exclusive: one writer at a time"],
  ["shared", "Shared: several writers"],
];
const DURABILITIES = [
  ["flush", "Flush: a write is on disk after the guest's next flush"],
  ["sync", "Sync: every write is on disk when it completes"],
];
export const ONE_REPLICA = "With one replica, the failure of one disk loses the volume's data.";

export function settingsButton({ name, id }) {
  return operatorButton("Change settings", name, async () => {
    const old = await get(path`v2/volumes/${name}`);
    // Only what the user has changed is sent. An unchanged value could undo a colleague's change.
    const ifChanged = (value, before) => (value === String(before) ? undefined : value);
    const changes = values => ({
      replicas: ifChanged(`${values.replicas}:${values.minimum}`, `${old.replicas}:${old.min_replicas}`),
      tier: ifChanged(values.tier, old.tier),
      access: ifChanged(values.access, old.attachment.access),
      durability: ifChanged(values.durability, old.durability),
    });
    const body = values => {
      const { replicas, tier, access, durability } = changes(values);
      if (!replicas && !tier && !access && !durability) throw new Error("No setting has been changed.");
      const counts = replicas && { replicas: parseCount(values.replicas), min_replicas: parseCount(values.minimum) };
      return { ...counts, tier: tier && Number(tier), access, durability };
    };
    return {
      title: `Change the settings of ${name}`,
      text: "Replicas are added, removed and moved in the background.",
      fields: [
        { name: "replicas", label: "Replicas", value: old.replicas, inputmode: "numeric" },
        { name: "minimum", sentAs: "min_replicas", label: "Replicas that a write needs", value: old.min_replicas, inputmode: "numeric" },
        { name: "tier", label: "Tier", value: String(old.tier), choices: ["0", "1", "2", "3"] },
        {
          name: "access",
          label: "Access",
          value: old.attachment.access,
          choices: ACCESS_MODES,
          hint: "It can change only while the volume is not in use.",
        },
        { name: "durability", label: "Durability", value: old.durability, choices: DURABILITIES },
      ],
      loses: ({ replicas }) => Number(replicas) === 1 && old.replicas > 1 && ONE_REPLICA,
      confirm: name,
      verb: "Save",
      request: values => ["PATCH", path`volumes/${name}?id=${id}`, body(values)],
      command: values => ["volume set", name, Object.entries(changes(values)).map(([key, value]) => option(`--${key}`, value))],
      done: `Changed the settings of ${name}.`,
    };
  });
}
