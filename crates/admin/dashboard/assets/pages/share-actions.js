// The actions on shares and their users.

import { adminButton, operatorButton } from "../actions.js";
import { path } from "../api.js";
import { menu } from "../ui.js";
import { option, parseCount, parseList } from "../values.js";

const PROTOCOLS = [
  ["nfs", "NFS"],
  ["smb", "SMB"],
];
const PASSWORD_FIELDS = [
  { name: "password", label: "Password", type: "password" },
  { name: "again", label: "The password again", type: "password" },
];
const PROFILES = [
  ["desktop", "Desktop: streams and programs, for Windows and macOS"],
  ["basic", "Basic: plain files"],
];
const SESSIONS_END = "The sessions of this user end.";
const ALL_NETWORKS = ["0.0.0.0/0", "::/0"];
const RECONNECT = "All clients of the share are disconnected, and reconnect.";

function newPassword({ password, again }) {
  if (password !== again) throw new Error("The two passwords differ.");
  return password;
}

/** `isNfs` gets the values of the fields before these. */
const accessFields = (share, isNfs) => [
  {
    name: "allow",
    label: "Clients that may read and write",
    optional: true,
    value: share.allow?.join(", "),
    hint: "Hosts and networks, such as 10.0.0.0/24. If it is empty, NFS lets no client write, and SMB lets all clients log in.",
  },
  { name: "allow_read", label: "Clients that may only read", optional: true, value: share.allow_read?.join(", "), when: isNfs },
  { name: "root_squash", type: "checkbox", label: "A client's root acts as the user nobody", checked: share.root_squash, when: isNfs },
  {
    name: "insecure_ports",
    type: "checkbox",
    label: "Accept client ports above 1023",
    hint: "Every user of a client can connect from those.",
    checked: share.insecure_ports,
    when: isNfs,
  },
];

const nfsAccess = ({ allow, allow_read, root_squash, insecure_ports }) => ({
  allow: parseList(allow),
  allow_read: parseList(allow_read),
  root_squash,
  insecure_ports,
});

const flag = (name, isOn) => isOn !== undefined && [name, isOn ? "yes" : "no"];

/** An option without a list empties it. */
function accessOptions({ allow, allow_read, root_squash, insecure_ports }) {
  const list = (name, networks) => networks && [name, networks.join() || null];
  return [
    list("--allow", allow),
    list("--allow-read", allow_read),
    flag("--root-squash", root_squash),
    flag("--insecure-ports", insecure_ports),
  ];
}

export function addShareButton() {
  const access = values => (values.protocol === "nfs" ? nfsAccess(values) : { allow: values.allow && parseList(values.allow) });
  const body = values => {
    const [address, prefix] = values.address.split("/");
    const { protocol, name } = values;
    return { protocol, path: values.path, name, address, prefix: prefix && parseCount(prefix), ...access(values) };
  };
  const add = () => ({
    title: "Add a share",
    text: "The nodes need NFS-Ganesha for NFS, and Samba for SMB.",
    fields: [
      { name: "protocol", label: "Protocol", choices: PROTOCOLS, value: "nfs" },
      { name: "path", label: "Directory", placeholder: "/data" },
      { name: "name", label: "Name", optional: true, hint: "Clients use it. By default, it is the directory's." },
      { name: "address", label: "Address", hint: "An unused IP address in a network of the nodes. It moves with the share." },
      ...accessFields({ root_squash: true }, values => values.protocol === "nfs"),
    ],
    verb: "Add",
    request: values => ["POST", "shares", body(values)],
    command: values => [
      "share add",
      values.protocol,
      values.path,
      option("--name", values.name),
      option("--address", values.address),
      accessOptions(access(values)),
      "--no-wait",
    ],
    done: share => `Added share ${share.name} as ${share.location}.`,
  });
  return operatorButton("Add share", null, add, ".primary");
}

function changeClients(share) {
  const isNfs = share.protocol === "nfs";
  const access = values => (isNfs ? nfsAccess(values) : { allow: values.allow ? parseList(values.allow) : ALL_NETWORKS });
  return {
    title: `Change the clients of ${share.name}`,
    text: !isNfs && RECONNECT,
    fields: accessFields(share, () => isNfs),
    verb: "Save",
    request: values => ["PATCH", path`shares/${share.name}`, access(values)],
    command: values => ["share set", share.name, accessOptions(access(values))],
    done: `Changed the clients of ${share.name}.`,
  };
}

function changeShare(share) {
  const hasProfile = share.protocol === "smb" && share.server === share.name;
  const body = ({ path, profile, long_names }) => ({ path, profile, long_names });
  return {
    title: `Change ${share.name}`,
    text: share.protocol === "nfs" ? "After a change of the directory, clients have to mount the share again." : RECONNECT,
    fields: [
      { name: "path", label: "Directory", value: share.path },
      hasProfile && { name: "profile", label: "Profile", choices: PROFILES, value: share.profile },
      hasProfile && {
        name: "long_names",
        type: "checkbox",
        label: "Allow names of more than 227 bytes",
        hint: "Creating a file in a large directory then takes longer.",
        checked: share.long_names,
        when: values => values.profile === "desktop",
      },
    ],
    verb: "Save",
    request: values => ["PATCH", path`shares/${share.name}`, body(values)],
    command: values => [
      "share set",
      share.name,
      option("--path", values.path),
      option("--profile", values.profile),
      flag("--long-names", values.long_names),
    ],
    done: `Changed ${share.name}.`,
  };
}

export const optionLines = share => Object.entries(share.options).map(([name, value]) => `${name} = ${value}`);

function changeOptions(share) {
  // The server removes the old options before it sets the new ones.
  const unset = Object.keys(share.options);
  const set = ({ options = "" }) => options.split("\n").filter(line => line.trim());
  return {
    title: `Change the server options of ${share.name}`,
    text: `${share.protocol === "nfs" ? "NFS-Ganesha" : "Samba"} restarts with these options added to its configuration.`,
    fields: [
      {
        name: "options",
        type: "lines",
        label: "Options",
        optional: true,
        value: optionLines(share).join("\n"),
        hint: "One NAME = VALUE on each line.",
      },
    ],
    verb: "Save",
    request: values => ["PATCH", path`shares/${share.name}/options`, { unset, set: set(values) }],
    command: values => [
      "share set",
      share.name,
      unset.map(name => option("--unset-option", name)),
      set(values).map(line => option("--option", line)),
    ],
    done: `Changed the server options of ${share.name}.`,
  };
}

const attachShare = server => ({
  title: `Add a share to the server of ${server.name}`,
  text: `It has the address, the users and the settings of ${server.name}.`,
  fields: [
    { name: "path", label: "Directory", placeholder: "/data" },
    { name: "name", label: "Name", optional: true, hint: "Clients use it. By default, it is the directory's." },
  ],
  verb: "Add",
  request: values => ["POST", "shares", { protocol: "smb", server: server.name, path: values.path, name: values.name }],
  command: values => ["share add", "smb", values.path, option("--name", values.name), option("--server", server.name)],
  done: share => `Added share ${share.name} as ${share.location}.`,
});

const addUser = share => ({
  title: `Add a user to ${share.name}`,
  text: "The user needs no account on any host. The files' permissions apply to the ids.",
  fields: [
    { name: "name", label: "Name" },
    { name: "uid", label: "User id", inputmode: "numeric" },
    { name: "gid", label: "Group id", optional: true, inputmode: "numeric", hint: "By default, it is the user id." },
    { name: "groups", label: "Ids of other groups", optional: true },
    { name: "read_only", type: "checkbox", label: "The user may change nothing" },
    ...PASSWORD_FIELDS,
  ],
  verb: "Add",
  request: values => [
    "POST",
    path`shares/${share.name}/users`,
    {
      name: values.name,
      uid: parseCount(values.uid),
      gid: values.gid && parseCount(values.gid),
      groups: parseList(values.groups).map(parseCount),
      read_only: values.read_only,
      password: newPassword(values),
    },
  ],
  command: ({ name, uid, gid, groups, read_only }) => [
    "share user add",
    share.name,
    name,
    option("--uid", uid),
    option("--gid", gid),
    option("--groups", parseList(groups).join()),
    option("--read-only", read_only),
  ],
  done: user => `Added user ${user.name} to ${share.name}.`,
});

export function shareButtons(share) {
  const { name } = share;
  const remove = () => ({
    title: `Remove share ${name}`,
    loses: "Its clients lose their access at once.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", path`shares/${name}`],
    command: () => ["share remove", name],
    done: `Removed share ${name}.`,
  });
  const hasServer = share.server === name;
  const hasUsers = hasServer && share.protocol === "smb";
  return [
    hasUsers && adminButton("Add user", name, () => addUser(share)),
    hasServer && operatorButton("Change clients", name, () => changeClients(share)),
    menu(
      name,
      operatorButton("Edit", name, () => changeShare(share)),
      hasUsers && operatorButton("Attach share", name, () => attachShare(share)),
      hasServer && adminButton("Server options", name, () => changeOptions(share)),
      operatorButton("Remove", name, remove, ".destroy"),
    ),
  ];
}

export function shareUserButtons(share, user) {
  const { name } = user;
  const subject = `${name} of ${share.name}`;
  const route = path`shares/${share.name}/users/${name}`;
  const edit = () => ({
    title: `Change user ${subject}`,
    text: SESSIONS_END,
    fields: [
      { name: "gid", label: "Group id", inputmode: "numeric", value: String(user.gid) },
      { name: "groups", label: "Ids of other groups", optional: true, value: user.groups.join(", ") },
      { name: "read_only", type: "checkbox", label: "The user may change nothing", checked: user.read_only },
    ],
    verb: "Save",
    request: ({ gid, groups, read_only }) => ["PATCH", route, { gid: parseCount(gid), groups: parseList(groups).map(parseCount), read_only }],
    command: ({ gid, groups, read_only }) => [
      "share user set",
      share.name,
      name,
      option("--gid", gid),
      ["--groups", parseList(groups).join() || null],
      flag("--read-only", read_only),
    ],
    done: `Changed user ${subject}.`,
  });
  const setPassword = () => ({
    title: `Set the password of ${subject}`,
    text: SESSIONS_END,
    fields: PASSWORD_FIELDS,
    verb: "Save",
    request: values => ["PUT", `${route}/password`, { password: newPassword(values) }],
    command: () => ["share user password", share.name, name],
    done: `Set the password of ${subject}.`,
  });
  const remove = () => ({
    title: `Remove user ${subject}`,
    loses: "Other users are not affected.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["share user remove", share.name, name],
    done: `Removed user ${subject}.`,
  });
  return [
    adminButton("Edit", subject, edit),
    adminButton("Set password", subject, setPassword),
    adminButton("Remove", subject, remove, ".destroy"),
  ];
}
