// Sessions: read-your-writes and monotonic reads. A request carries a token of its own key, so that it stays small.
import { check, fields, guard, isRecord, number, rule } from "./arguments.js";
import { NotApplied, OutcomeUnknown } from "./errors.js";
import type { Answer } from "./nodes.js";
import { signal } from "./options.js";
import { percentDecoded, percentEncoded, toBytes, toText } from "./read.js";
import type { Retries } from "./retry.js";
import { unlessAborted } from "./waiting.js";

/** Forgetting a key would break the promise, so a further one is refused. */
const KEYS_MAX = 100_000;

/** Stands before the token of a key that a transaction has written since. A linearizable read brings it up to date. */
const BEHIND = "behind:";

/** A token is this prefix and, in base64url, the title and a line `BUCKET KEY CONTEXT` for each key. */
const PREFIX = "s1.";
const TITLE = "quorate-session 1";
const BASE64_URL = { alphabet: "base64url", omitPadding: true } as const;

type Limits = { timeoutMs?: number; signal?: AbortSignal };

/** What a sequence of operations has seen. `new Session(token)` continues the session of any client, or of HTTP. */
export class Session {
  readonly #tokens: Map<string, string>;
  readonly #running = new Map<string, Promise<unknown>>();
  /** For each level of a barrier, the token with which each key has passed it. */
  readonly #published = new Map<string, string>();
  #retries?: Retries;

  static {
    const level = rule('"all" or "each_quorum"', (value) => value === "all" || value === "each_quorum");
    const publish = { "level?": level, "options?": fields({ timeoutMs: number, signal }) };
    guard(this.prototype, { rejects: { publish, token: { "options?": publish["options?"] } } });
  }

  constructor(saved: string | Record<string, string> = {}) {
    const isSaved = (value: unknown) =>
      isRecord(value) && !(value instanceof Session) && Object.values(value).every((it) => typeof it === "string");
    const isToken = (value: unknown) => typeof value === "string" && linesOf(value) !== undefined;
    const expected = "the whole token of a session, or what toJSON() has returned";
    check("Session", { saved: rule(expected, (it) => isToken(it) || isSaved(it)) }, [saved]);
    const ofLine = (line: string) => {
      const [bucket, key = ""] = line.split(" ");
      return [`${bucket}/${percentEncoded(Uint8Array.fromBase64(key, BASE64_URL))}`, tokenOf([line])] as const;
    };
    this.#tokens = new Map(typeof saved === "string" ? linesOf(saved)?.map(ofLine) : Object.entries(saved));
  }

  /**
   * The session as one word, for a cookie, the header `Quorate-Session`, or another client. It waits for the session's
   * calls that are under way.
   */
  async token(limits: Limits = {}): Promise<string> {
    const keys = new Set([...this.#tokens.keys(), ...this.#running.keys()]);
    const current = (key: string) => this.#inTurn(key, () => this.#token(key, limits), limits.signal);
    const tokens = await Promise.all([...keys].map(current));
    if (tokens.some((token) => token.startsWith(BEHIND))) {
      throw new NotApplied("the session must read what a transaction has written: give it to a bucket first");
    }
    return tokenOf(tokens.flatMap((token) => linesOf(token) ?? []).sort());
  }

  toJSON(): Record<string, string> {
    return Object.fromEntries(this.#tokens);
  }

  /**
   * A causal barrier: whoever reads a later write then sees all that this session has written or read.
   * `each_quorum` is enough for readers at `local_quorum`.
   */
  async publish(level: "all" | "each_quorum" = "all", limits: Limits = {}): Promise<void> {
    const retries = this.#retries;
    if (!retries) throw new NotApplied("no client has this session yet: give it to a bucket first");
    const publish = async (key: string) => {
      const token = await this.#inTurn(key, () => this.#token(key, limits), limits.signal);
      if (this.#published.get(`${level} ${key}`) === token) return;
      const headers = { "quorate-level": level, "quorate-session": token };
      await retries.send({ kind: "read", method: "POST", path: "/v1/publish", headers, ...limits });
      this.#published.set(`${level} ${key}`, token);
    };
    await Promise.all([...this.#tokens.keys()].map(publish));
  }

  /** @internal */
  bind(retries: Retries): void {
    this.#retries = retries;
  }

  /** @internal The keys of a bucket of which the session has seen something. */
  keysOf(bucket: string): Uint8Array[] {
    const names = [...this.#tokens.keys()].filter((name) => name.startsWith(`${bucket}/`));
    return names.map((name) => percentDecoded(name.slice(bucket.length + 1)));
  }

  /** @internal Sends a request with the token of its key, and keeps the token of the answer. */
  async run(key: string, send: (token: string) => Promise<Answer>, limits: Limits, retried?: string): Promise<Answer> {
    if (!this.#tokens.has(key) && this.#tokens.size >= KEYS_MAX) {
      throw new NotApplied(`the session remembers ${KEYS_MAX} keys, the most it may; begin another one`);
    }
    let isSent = false;
    const work = async () => {
      const token = await this.#token(key, limits);
      isSent = true;
      return this.#kept(key, await send(token));
    };
    // The operation of a retry that is not sent stays unknown.
    return this.#inTurn(key, work, limits.signal).catch((error) =>
      Promise.reject(retried === undefined || isSent ? error : new OutcomeUnknown(retried, error)),
    );
  }

  /** @internal Brings what the session has seen of a key to a majority, by a linearizable read. */
  async spread(key: string, limits: Limits): Promise<void> {
    if (this.#tokens.has(key)) await this.#inTurn(key, () => this.#catchUp(key, limits), limits.signal);
  }

  /** @internal Takes in what a transaction has done to a key. If that read fails, the key's next call makes it. */
  async enter(key: string, limits: Limits): Promise<void> {
    await this.#inTurn(key, () => this.#catchUp(key, limits)).catch(() => {});
  }

  #catchUp(key: string, limits: Limits): Promise<string> {
    this.#tokens.set(key, BEHIND + (this.#tokens.get(key) ?? "new").replace(BEHIND, ""));
    return this.#token(key, limits);
  }

  async #token(key: string, limits: Limits): Promise<string> {
    const token = this.#tokens.get(key) ?? "new";
    if (!token.startsWith(BEHIND) || !this.#retries) return token;
    const headers = { "quorate-level": "linearizable", "quorate-session": token.slice(BEHIND.length) };
    this.#kept(key, await this.#retries.send({ kind: "read", path: `/v1/kv/${key}`, headers, ...limits }));
    return this.#tokens.get(key) as string;
  }

  #kept(key: string, answer: Answer): Answer {
    const token = answer.header("quorate-session");
    if (token) this.#tokens.set(key, token);
    return answer;
  }

  /** The operations on one key run in turn, because two tokens cannot be merged. */
  #inTurn<T>(key: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    const before = this.#running.get(key);
    const done = before ? unlessAborted(before, signal).then(work) : work();
    const running = Promise.allSettled([before, done]).then(() => {
      if (this.#running.get(key) === running) this.#running.delete(key);
    });
    this.#running.set(key, running);
    return done;
  }
}

function tokenOf(lines: string[]): string {
  return PREFIX + toBytes([TITLE, ...lines, ""].join("\n")).toBase64(BASE64_URL);
}

/** The lines of a token's keys. None if the text is no token. */
function linesOf(token: string): string[] | undefined {
  const word = "(?:[\\w-]{4})*(?:[\\w-]{2,4})";
  if (!/^s1\.[\w-]+$/.test(token) || (token.length - PREFIX.length) % 4 === 1) return undefined;
  const [title, ...lines] = toText(Uint8Array.fromBase64(token.slice(PREFIX.length), BASE64_URL)).split("\n");
  const isLine = new RegExp(`^\\S+ ${word} ${word}( gone)?$`);
  return title === TITLE && lines.pop() === "" && lines.every((line) => isLine.test(line)) ? lines : undefined;
}
