// Downloads of volumes and snapshots. The browser writes them straight to a file, so they may have any size.

import { operatorButton } from "../actions.js";
import { call, get, path } from "../api.js";
import { notify } from "../dialogs.js";
import { h } from "../dom.js";

/** Without `snapshot`, it downloads the present content. */
export function downloadButton(volume, snapshot) {
  const source = snapshot ? `${volume.name}@${snapshot.name}` : volume.name;
  const route = path`v2/volumes/${volume.name}` + (snapshot ? path`/snapshots/${snapshot.name}` : "");
  const file = `${source}.img`;
  const cautions = [
    !snapshot && volume.open_by.length > 0 && "The volume is in use, so its image may be inconsistent. Download a snapshot instead.",
    (snapshot ?? volume).damaged && "It is damaged, so parts of the image are not what was written.",
    volume.encryption_key && "The image is not encrypted.",
  ];
  const download = () => ({
    title: `Download ${source}`,
    text: "You get a raw image, in which unwritten blocks are zeros. The command can also write qcow2 and other formats.",
    caution: () => cautions.filter(Boolean).join(" "),
    verb: "Download",
    // A browser does not show why a download was refused.
    async check() {
      const current = await get(route);
      if (snapshot ? current.uuid !== snapshot.uuid : current.id !== volume.id) throw new Error(`${source} was replaced meanwhile.`);
      if (current.incomplete) throw new Error(current.incomplete);
    },
    async run() {
      const { ticket } = await call("POST", "v1/downloads", { path: `/api/${route}/content` });
      h("a", { href: path`api/v1/downloads/${ticket}`, download: file }).click();
      notify("good", `The browser is downloading ${file}.`);
    },
    command: () => ["volume export", source, file],
  });
  return operatorButton("Download", source, download);
}
