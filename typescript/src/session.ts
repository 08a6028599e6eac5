// Sessions: read-your-writes and monotonic reads, with one token for each key.
import { NotApplied } from "./errors.js";
import type { Answer } from "./nodes.js";
import type { Retries } from "./retry.js";

/** Forgetting a key would break the promise, so a further one is refused. */
const KEYS_MAX = 100_000;

/** What a sequence of operations has seen. `new Session(JSON.parse(JSON.stringify(session)))` continues it. */
export class Session {
  readonly #tokens: Map<string, string>;
  readonly #running = new Map<string, Promise<unknown>>();
  /** For each level of a barrier, the token with which each key has passed it. */
  readonly #published = new Map<string, string>();
  #retries?: Retries;

  constructor(saved: Record<string, string> = {}) {
    this.#tokens = new Map(Object.entries(saved));
  }

  toJSON(): Record<string, string> {
    return Object.fromEntries(this.#tokens);
  }

  /**
   * A causal barrier: whoever reads a later write then sees all that this session has written or read.
   * `each_quorum` is enough for readers at `local_quorum`.
   */
  async publish(level: "all" | "each_quorum" = "all"): Promise<void> {
    const retries = this.#retries;
    if (!retries) throw new NotApplied("no client has this session yet: give it to a bucket first");
    const publish = async ([key, token]: [string, string]) => {
      if (this.#published.get(`${level} ${key}`) === token) return;
      const headers = { "quorate-level": level, "quorate-session": token };
      await retries.send({ kind: "read", method: "POST", path: "/v1/publish", headers });
      this.#published.set(`${level} ${key}`, token);
    };
    await Promise.all([...this.#tokens].map(publish));
  }

  /** @internal */
  bind(retries: Retries): void {
    this.#retries = retries;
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
