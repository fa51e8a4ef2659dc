// The lines with which a guest or a host uses a volume.

import { session } from "../api.js";
import { ask } from "../dialogs.js";
import { button, copyable, message, note } from "../ui.js";
import { commandLine } from "../values.js";

/** The names of volumes and clusters have no character that is special in XML or to QEMU. */
function recipes(name) {
  const [nbd, vhost] = [`/run/pstorage/nbd/${session.cluster}.sock`, `/run/pstorage/vhost-user/${name}.sock`];
  const target = "  <target dev='vda' bus='virtio'/>";
  const gateway = copyable("Start the gateway on the guest's host", `systemctl enable --now pstorage-vhost-user@${name}`);
  const running = note(
    message(
      `\`init\` and \`join\` start the NBD gateway. On other hosts, enable the unit \`pstorage-nbd@${session.cluster}\`, or run \`pstorage nbd --socket PATH\` and use that path.`,
    ),
  );
  const lines = (label, ...all) => copyable(label, all.join("\n"));
  return {
    "libvirt, over NBD": [
      lines(
        "In <devices>",
        "<disk type='network' device='disk'>",
        "  <driver name='qemu' type='raw' discard='unmap' error_policy='stop' rerror_policy='stop'/>",
        `  <source protocol='nbd' name='${name}'>`,
        `    <host transport='unix' socket='${nbd}'/>`,
        "  </source>",
        target,
        "</disk>",
      ),
      running,
    ],
    "libvirt, over vhost-user": [
      gateway,
      lines("In <domain>", "<memoryBacking>", "  <source type='memfd'/>", "  <access mode='shared'/>", "</memoryBacking>"),
      lines(
        "In <devices>",
        "<disk type='vhostuser' device='disk'>",
        "  <driver name='qemu' type='raw'/>",
        `  <source type='unix' path='${vhost}'>`,
        "    <reconnect enabled='yes' timeout='1'/>",
        "  </source>",
        target,
        "</disk>",
      ),
    ],
    "QEMU, over NBD": [
      lines(
        "Options for QEMU",
        `-blockdev nbd,node-name=disk,server.type=unix,server.path=${nbd},export=${name},reconnect-delay=600,discard=unmap \\`,
        "-device virtio-blk-pci,drive=disk",
      ),
      running,
    ],
    "QEMU, over vhost-user": [
      gateway,
      lines(
        "Options for QEMU, with the guest's memory size",
        "-m 1G -object memory-backend-memfd,id=mem,size=1G,share=on -machine memory-backend=mem \\",
        `-chardev socket,id=disk,path=${vhost},reconnect=1 \\`,
        "-device vhost-user-blk-pci,chardev=disk",
      ),
    ],
    "A block device on a host": copyable("This prints the device's path", commandLine(["volume map", name])),
  };
}

export function connectButton({ name }) {
  const fields = () => [{ name: "way", label: "Use it with", choices: Object.keys(recipes(name)) }];
  return button("Connect", name, () => ask({ title: `Connect to ${name}`, fields: fields(), preview: ({ way }) => recipes(name)[way] }));
}
