// Sessions: read-your-writes and monotonic reads, with one token for each key.
import { NotApplied } from "./errors.js";
import type { Answer } from "./nodes.js";

/** Forgetting a key would break the promise, so a further one is refused. */
const KEYS_MAX = 100_000;

/** What a sequence of operations has seen. `new Session(JSON.parse(JSON.stringify(session)))` continues it. */
export class Session {
  readonly #tokens: Map<string, string>;
  readonly #running = new Map<string, Promise<unknown>>();

  constructor(saved: Record<string, string> = {}) {
    this.#tokens = new Map(Object.entries(saved));
  }

  toJSON(): Record<string, string> {
    return Object.fromEntries(this.#tokens);
  }

  /** @internal Runs the operations on one key in turn, because two tokens cannot be merged. */
  async run(key: string, send: (token: string) => Promise<Answer>): Promise<Answer> {
    if (!this.#tokens.has(key) && this.#tokens.size >= KEYS_MAX) {
      throw new NotApplied(`the session remembers ${KEYS_MAX} keys, the most it may; begin another one`);
    }
    const turn = async () => {
      const answer = await send(this.#tokens.get(key) ?? "new");
      const token = answer.header("quorate-session");
      if (token) this.#tokens.set(key, token);
      return answer;
    };
    const running = this.#running.get(key)?.then(turn, turn) ?? turn();
    this.#running.set(key, running);
    return running.finally(() => this.#running.get(key) === running && this.#running.delete(key));
  }
}
