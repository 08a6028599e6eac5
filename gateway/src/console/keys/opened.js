// The state of a key that the user has opened: what its replicas hold, what was read, and the open form.
//
// Looking and reading are two things. The page looks at the replicas every second, which repairs nothing. A read may
// repair them, so the page reads unasked only once, and only if all replicas agree. Every write is based on the read
// that the page shows, and looking never changes that read.

import { Failure, json } from "../http.js";
import { live } from "../live.js";
import { redraw } from "../screen.js";
import { entriesOf } from "./entries.js";
import { focusOn } from "./form.js";
import { listOf } from "./list.js";
import { agree, heldOf, noneHolds } from "./replicas.js";
import { Changed, hasPath, pathOf, read } from "./store.js";

/** @typedef {import("./form.js").Draft} Draft */

/** The level that the user has chosen for each bucket. @type {Map<string, string>} */
export const levels = new Map();

/** The paths of keys that the form for a new key has created, until the page opens them. @type {Set<string>} */
export const created = new Set();

export class Opened {
  /** @type {import("./replicas.js").Held | null} */
  held = null;
  /** Why the last look failed, if it did. */
  lookTrouble = "";
  /** The dots of the values that the replicas show in full. @type {Set<string>} */
  unfolded = new Set();
  /** @type {import("./store.js").Read | null} */
  seen = null;
  /** Whether no replica holds what was read any more. */
  isOutdated = false;
  /** @type {ReturnType<typeof entriesOf>} */
  entries = null;
  /** @type {Draft | null} */
  draft = null;
  /** How the last action ended. The kind is `kept`, `doubt` or `broken`. @type {[string, string] | null} */
  status = null;
  isBusy = false;
  /** Whether a write may have been applied since the last read. A second try could then apply it twice. */
  isInDoubt = false;
  #readsUnasked = true;
  #looks = 0;

  /**
   * @param {string} bucket
   * @param {Uint8Array} key Empty while no key is chosen.
   */
  constructor(bucket, key) {
    this.bucket = bucket;
    this.key = key;
  }

  /** The bucket's own level, until the user chooses another. @returns {string} */
  get level() {
    /** @type {{ name: string, level: string }[]} */
    const buckets = /** @type {any} */ (live.cluster)?.buckets ?? [];
    return levels.get(this.bucket) ?? buckets.find(({ name }) => name === this.bucket)?.level ?? "quorum";
  }

  /** The key with the level of this moment, for all the requests of one action. */
  get place() {
    return { bucket: this.bucket, key: this.key, level: this.level };
  }

  /** Forgets what was shown at the last visit, unless a form is based on it. The place among the entries stays. */
  revisit() {
    if (this.draft || this.isBusy) return;
    Object.assign(this, { held: null, seen: null, status: null, isOutdated: false });
    this.#readsUnasked = true;
  }

  async look() {
    if (!hasPath(this.key)) return;
    if (created.delete(pathOf(this))) return this.#alone(() => this.#readAfter({ leaves: 1 }, "Created."));
    const [number, seen] = [++this.#looks, this.seen];
    const answer = await json(`/v1/replicas/${pathOf(this)}`).catch((error) => error);
    if (number !== this.#looks) return;
    this.lookTrouble = answer instanceof Error ? answer.message : "";
    if (this.lookTrouble) return;
    this.held = heldOf(answer, this.key);
    // A look that began before the read says nothing about it.
    if (seen && seen === this.seen) this.isOutdated = noneHolds(this.held, seen.values);
    if (this.#readsUnasked && agree(this.held)) await this.read();
  }

  /** Runs one action at a time, so that a double click writes once. @param {() => Promise<void>} work */
  async #alone(work) {
    if (this.isBusy) return;
    Object.assign(this, { isBusy: true, status: null });
    await work().catch((error) => (this.status = [error.isUnknown ? "doubt" : "broken", error.message]));
    this.isBusy = false;
  }

  read() {
    return this.#alone(() => this.#read());
  }

  /** @param {string} direction */
  turn(direction) {
    return this.#alone(async () => this.entries?.pager.turn(direction));
  }

  async #read() {
    this.#readsUnasked = false;
    const seen = await read(this.place);
    const entries = entriesOf(this, seen.values);
    await entries?.pager.load();
    Object.assign(this, { seen, entries, isOutdated: false, isInDoubt: false });
    this.draft?.follow?.(seen.values);
    listOf(this.bucket).learn(this.key, seen.values.length > 0);
  }

  /** @param {Draft} draft */
  begin(draft) {
    if (!this.isBusy && !this.draft) Object.assign(this, { draft, status: null });
    focusOn("#draft [data-first]");
  }

  cancel() {
    if (this.isBusy) return;
    focusOn(`#${this.draft?.opener}`, "#read");
    Object.assign(this, { draft: null, status: null });
  }

  /** Makes a change, and reads the key again. The form goes only once the change is done. @param {Draft} draft */
  submit(draft) {
    return this.#alone(async () => {
      if (this.isInDoubt) throw new Error("The last write may have been applied. Read the key before you write again.");
      const sent = JSON.stringify(draft.typed);
      let done;
      try {
        done = await draft.write(this.place, draft);
      } catch (error) {
        return this.#failed(error);
      }
      // What was typed while the write was under way is not saved yet.
      if (JSON.stringify(draft.typed) === sent) this.draft = null;
      if (hasPath(this.key)) await this.#readAfter(draft, done);
      else this.status = ["kept", done];
      if (!this.draft) focusOn(`#${draft.opener}`, "#read");
    });
  }

  /** @param {unknown} error */
  async #failed(error) {
    this.isInDoubt = error instanceof Failure && error.isUnknown && hasPath(this.key);
    if (!(error instanceof Changed)) throw error;
    await this.#read();
    // A question was about what is gone. Typed text is the user's work, and stays.
    if (this.draft?.isQuestion) {
      focusOn(`#${this.draft.opener}`, "#read");
      this.draft = null;
    }
    this.status = ["doubt", "Nothing was written: the key had changed. The page now shows the change."];
  }

  /**
   * @param {Pick<Draft, "leaves">} draft
   * @param {string} done
   */
  async #readAfter({ leaves = Infinity }, done) {
    this.status = ["kept", done];
    try {
      await this.#read();
    } catch (error) {
      this.seen = null;
      this.status = ["doubt", `${done} The read after that has failed. ${/** @type {Error} */ (error).message}`];
    }
    if (this.seen && this.seen.values.length > leaves) {
      const lead = leaves === 0 ? "What you had seen is deleted. The key still exists. It" : `${done} The key also`;
      this.status = ["doubt", `${lead} has a change that you had not seen, and that change was kept.`];
    }
    this.look().then(redraw);
  }
}
