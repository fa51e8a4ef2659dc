// Sends a disk image in parts, so that an upload continues after a lost connection or a reload.

import { call, get, path } from "./api.js";
import { ask, notify } from "./dialogs.js";
import { bytes, sentence } from "./format.js";
import { send } from "./login.js";
import { button } from "./ui.js";

const PART_BYTES = 16 << 20;
const RETRY_MS = 2000;

/** The uploads that this page is sending, by the id of their operation, each with its last error. */
const sending = new Map();
const keyOf = id => `pstorage-upload-${id}`;
const identify = ({ name, size, lastModified }) => JSON.stringify({ name, size, lastModified });

export function forgetUpload(id) {
  sessionStorage.removeItem(keyOf(id));
  sending.delete(id);
}

async function sendParts(id, file) {
  sending.set(id, null);
  let operation = null;
  while (!operation || (operation.state === "running" && operation.received < file.size)) {
    try {
      const at = operation?.received;
      operation = await (operation
        ? call("PUT", `v2/operations/${id}/data?offset=${at}`, file.slice(at, at + PART_BYTES))
        : get(`v2/operations/${id}`));
      if (at !== undefined) sending.set(id, null);
    } catch (error) {
      // Browsers refuse to read a file that has changed since it was chosen.
      const isReadable = await file
        .slice(0, 1)
        .arrayBuffer()
        .then(
          () => true,
          () => false,
        );
      if (!isReadable) notify("bad", `The file ${file.name} has changed or cannot be read. Stop the upload, and start it again.`);
      if (!isReadable || [401, 403, 404].includes(error.status)) return sending.delete(id);
      // The server knows how much has arrived, and whether the import has failed.
      operation = null;
      sending.set(id, error.message);
      await new Promise(resolve => setTimeout(resolve, RETRY_MS));
    }
  }
}

/** Returns the operation once the server has accepted it. */
export async function startUpload(name, file, isRaw) {
  if (file.size === 0) throw new Error(`The file ${file.name} is empty.`);
  const operation = await send(["POST", path`volumes/${name}/imports`, { length: file.size, raw: isRaw }]);
  sessionStorage.setItem(keyOf(operation.id), identify(file));
  sendParts(operation.id, file);
  return operation;
}

/** The `detail` and the `button` for an operation, if it is an upload that needs them. */
export function uploadState({ id, received, total }) {
  const identity = sessionStorage.getItem(keyOf(id));
  if (received !== null && received === total) return { detail: "The image has arrived, and is being written to the volume." };
  if (sending.get(id)) return { detail: `Trying again. ${sentence(sending.get(id))}` };
  if (!identity || sending.has(id)) return {};
  const { name } = JSON.parse(identity);
  const submit = ({ file }) => {
    if (identify(file) !== identity) throw new Error(`This is another file, or ${name} has changed since the upload began.`);
    sendParts(id, file);
  };
  const fields = [{ name: "file", label: "Image", type: "file" }];
  const resume = () =>
    ask({ title: "Continue the upload", text: `Choose \`${name}\` again. Only the rest is sent.`, fields, verb: "Continue", submit });
  return {
    detail: `Paused at ${bytes(received)} of ${bytes(total)}. The server waits for ten minutes.`,
    button: button("Continue", name, resume, ".primary"),
  };
}
