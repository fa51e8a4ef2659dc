// Asks the server what the requests of a dialog would destroy, and ties each request to the object that was examined.

import { call, isDestructive } from "./api.js";
import { redraw } from "./dom.js";
import { number, sentence } from "./format.js";
import { send } from "./login.js";

/** A request may change with every key that is typed. */
const TYPING_MS = 300;
/** The server runs four previews at a time, for all its users. */
const PARALLEL = 2;
const LOSSES_SHOWN = 5;

const askQuietly = ([method, route, body]) => call(method, `v2/${route}`, body);

/** The previews of the requests that one state of a dialog would send. */
class Examination {
  constructor(requests, delayMs) {
    this.key = JSON.stringify(requests);
    // The `result` of an item is the server's preview, or has an `error`.
    this.items = requests.map(request => ({ request, result: null }));
    this.destructive = this.items.filter(({ request: [method, route] }) => isDestructive(method, `v2/${route}`));
    this.isAbandoned = false;
    this.finished = this.destructive.length > 0 && this.examineAll(delayMs);
  }

  async examineAll(delayMs) {
    await new Promise(resolve => setTimeout(resolve, delayMs));
    const waiting = [...this.destructive];
    const work = async () => {
      while (waiting.length > 0 && !this.isAbandoned) await this.examine(waiting.shift(), askQuietly);
    };
    await Promise.all(Array.from({ length: PARALLEL }, work));
  }

  async examine(item, ask) {
    const [method, route, body] = item.request;
    item.result = await ask(["POST", "previews", { method, path: `/api/v2/${route}`, body }]).catch(error => ({ error }));
    redraw();
  }

  /** Says how far it is, or is null once all previews have arrived. */
  get progress() {
    const total = this.destructive.length;
    const done = this.destructive.filter(item => item.result).length;
    if (done === total) return null;
    return `Checking what would be lost${total > 1 ? `: ${number(done)} of ${number(total)}` : ""}…`;
  }

  get loss() {
    const all = this.destructive.map(item => item.result?.loss).filter(Boolean);
    if (this.progress || all.length === 0) return null;
    const rest = all.length > LOSSES_SHOWN ? `; and ${number(all.length - LOSSES_SHOWN)} more` : "";
    return `You would lose ${all.slice(0, LOSSES_SHOWN).join("; ")}${rest}.`;
  }

  /** Invalid input does not count, because the request itself is refused for it. */
  get failure() {
    const errors = this.destructive.map(item => item.result?.error).filter(error => error && error.kind !== "invalid-input");
    if (this.progress || errors.length === 0) return null;
    const share = this.items.length > 1 ? ` for ${number(errors.length)} of ${number(this.items.length)}` : "";
    return `The server cannot tell what would be lost${share}. ${sentence(errors[0].message)}`;
  }

  /** Returns the requests, each with its preview. A request whose preview fails again is still sent, because removing an object
   * can be the remedy for its being unreadable. */
  async complete() {
    const failed = this.destructive.filter(item => item.result?.error);
    await this.finished;
    for (const item of failed) {
      await this.examine(item, send);
      // Without a status, the user has declined to log in, or the server does not answer.
      if (item.result.error && !item.result.error.status) throw new Error(`Nothing was done. ${item.result.error.message}`);
    }
    return this.items.map(({ request: [method, route, body], result }) => [method, route, body, result && { expect: result.expect }]);
  }
}

/** Follows one dialog. `requestsOf` returns its requests for the values of its fields, and throws if those are invalid. */
export class Previews {
  constructor(requestsOf) {
    this.requestsOf = requestsOf;
    this.current = null;
  }

  /** Equal requests keep their previews, so a second attempt cannot reach an object that has taken the name meanwhile. */
  examine(requests, delayMs) {
    if (this.current?.key === JSON.stringify(requests)) return this.current;
    this.abandon();
    this.current = new Examination(requests, delayMs);
    return this.current;
  }

  /** Returns the `progress`, the `loss` and the `failure` that the dialog shows. */
  of(values) {
    let requests;
    try {
      requests = this.requestsOf(values);
    } catch {
      // Submitting the form reports the mistake.
      requests = [];
    }
    const { progress, loss, failure } = this.examine(requests, this.current ? TYPING_MS : 0);
    return { progress, loss, failure };
  }

  /** Returns the requests to send. It throws unless the dialog had `shown` all that they would destroy. */
  async confirm(values, shown) {
    const examination = this.examine(this.requestsOf(values), 0);
    const requests = await examination.complete();
    const { loss, failure, isAbandoned } = examination;
    if (isAbandoned) throw new Error("Nothing was done, because the form has changed.");
    if ((loss && loss !== shown.loss) || (failure && !shown.failure))
      throw new Error("Nothing was done yet. Read the new warning, and confirm again.");
    return requests;
  }

  abandon() {
    if (this.current) this.current.isAbandoned = true;
  }
}
