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

/** An option without a list empties it. */
function accessOptions({ allow, allow_read, root_squash, insecure_ports }) {
  const list = (name, networks) => networks && [name, networks.join() || null];
  const flag = (name, isOn) => isOn !== undefined && [name, isOn ? "yes" : "no"];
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
  return [
    share.protocol === "smb" && adminButton("Add user", name, () => addUser(share)),
    operatorButton("Change clients", name, () => changeClients(share)),
    menu(name, operatorButton("Remove", name, remove, ".destroy")),
  ];
}

export function shareUserButtons(share, { name }) {
  const subject = `${name} of ${share.name}`;
  const route = path`shares/${share.name}/users/${name}`;
  const setPassword = () => ({
    title: `Set the password of ${subject}`,
    text: RECONNECT,
    fields: PASSWORD_FIELDS,
    verb: "Save",
    request: values => ["PUT", `${route}/password`, { password: newPassword(values) }],
    command: () => ["share user password", share.name, name],
    done: `Set the password of ${subject}.`,
  });
  const remove = () => ({
    title: `Remove user ${subject}`,
    loses: "The clients of the other users are disconnected too, and reconnect.",
    confirm: name,
    verb: "Remove",
    request: () => ["DELETE", route],
    command: () => ["share user remove", share.name, name],
    done: `Removed user ${subject}.`,
  });
  return [adminButton("Set password", subject, setPassword), adminButton("Remove", subject, remove, ".destroy")];
}
