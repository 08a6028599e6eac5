// Nodes: their addresses, the login, which of them is asked now, and single HTTP exchanges.
import type { NewClient, Problem } from "./api.js";
import { callback, duration, fields, number, text } from "./arguments.js";
import { Conflict, Denied, Fenced, Inexact, NotApplied } from "./errors.js";
import { Greeting } from "./ids.js";
import { parseJson, toBase64, toText } from "./read.js";
import { aborted, onAbort } from "./waiting.js";

export interface ConnectOptions {
  /** It is sent over https only. */
  login?: { user: string; password: string } | { token: string };
  /** Silence after which the next node is asked: 2,000 by default, and more if the nodes are far apart. */
  attemptTimeoutMs?: number;
  /** In place of the global one, for example to send a client certificate. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /** Gives the W3C header of the active span. The nodes then continue its trace. */
  traceparent?: () => string | undefined;
}

/** The default deadline of nodes that are near each other. */
const DEADLINE_MS = 2_000;

export const CONNECT_OPTIONS = { login, attemptTimeoutMs: number, fetch: callback, traceparent: callback };

function login(given: unknown): string | undefined {
  const wrong = fields({ user: text, password: text, token: text })(given);
  const names = wrong ? [] : Object.entries(given as object).filter(([, it]) => it !== undefined).map(([name]) => name);
  // The message shows no secret.
  return /^(password,user|token)$/.test(names.sort().join()) ? undefined : "is { user, password } or { token }";
}

export type Fields = Record<string, string | undefined>;

export interface Request {
  method?: "PUT" | "POST" | "DELETE";
  path: string;
  headers?: Fields;
  body?: Uint8Array | string;
  signal?: AbortSignal;
}

/** A response with its whole body. */
export class Answer {
  constructor(
    readonly response: Response,
    readonly body: Uint8Array,
  ) {}

  static async of(response: Response): Promise<Answer> {
    return new Answer(response, new Uint8Array(await response.arrayBuffer()));
  }

  header(name: string): string | undefined {
    return this.response.headers.get(name) ?? undefined;
  }

  /** The body. Reading a `result` or a `number` above 2^53 throws, since it would be rounded. */
  json<T>(): T {
    const text = toText(this.body);
    if (!/\d{16}/.test(text)) return JSON.parse(text) as T;
    const rounded: [object, string, bigint][] = [];
    const parsed = parseJson(text, (holder, name, source) => {
      const isCount = (name === "result" || name === "number") && /^-?\d+$/.test(source);
      if (isCount && !Number.isSafeInteger(Number(source))) rounded.push([holder, name, BigInt(source)]);
    });
    for (const [holder, name, exact] of rounded) {
      const isTrial = this.response.url.includes("/v1/preview");
      const error = isTrial ? new NotApplied(`a number cannot hold ${exact}. not applied`) : new Inexact(exact);
      const get = () => {
        throw error;
      };
      Object.defineProperty(holder, name, { get });
    }
    return parsed as T;
  }

  /** Throws if it is an error. An absent key and siblings are none. */
  checked(): this {
    const { ok, status, url } = this.response;
    if (this.header("quorate-context") || (ok && isOfNode(this.response))) return this;
    if (this.header("content-type") === "application/problem+json") throw refusal(this.json());
    const hint = status < 400 ? ", but not as a node does: a proxy may want a login" : "";
    throw new NotApplied(`${url} answered ${status}${hint}`, { retryable: status >= 500 });
  }
}

/** A proxy may answer any request with a page of its own. A node marks each of its answers, and sends no HTML here. */
export function isOfNode({ headers }: Response): boolean {
  return headers.has("cross-origin-resource-policy") && !headers.get("content-type")?.startsWith("text/html");
}

export class Nodes {
  readonly urls: string[];
  readonly #givenAttemptTimeoutMs?: number;
  /** The nodes' own default deadline, which grows with the round trip between them. */
  #deadlineMs = DEADLINE_MS;
  readonly #authorization?: string;
  readonly #fetch: ConnectOptions["fetch"];
  readonly #traceparent: ConnectOptions["traceparent"];
  #current = 0;
  #greeting?: Greeting;

  constructor(urls: string | string[], { login, attemptTimeoutMs, fetch, traceparent }: ConnectOptions) {
    this.urls = (typeof urls === "string" ? urls.split(",") : urls).map((url) => url.trim().replace(/\/+$/, ""));
    if (this.urls.length === 0 || !this.urls.every((url) => /^https?:\/\/[^\s@?#]+$/.test(url) && new URL(url))) {
      throw new NotApplied("give the HTTP addresses of one or more nodes, as in http://127.0.0.1:8400");
    }
    if (login && this.urls.some((url) => url.startsWith("http:"))) {
      throw new NotApplied("a password or token is sent over https only");
    }
    const { user, password, token }: { user?: string; password?: string; token?: string } = login ?? {};
    this.#authorization =
      login && (token === undefined ? `Basic ${toBase64(`${user}:${password}`)}` : `Bearer ${token}`);
    if (attemptTimeoutMs !== undefined) this.#givenAttemptTimeoutMs = duration("attemptTimeoutMs", attemptTimeoutMs);
    this.#fetch = fetch;
    this.#traceparent = traceparent;
  }

  get attemptTimeoutMs(): number {
    return this.#givenAttemptTimeoutMs ?? this.#deadlineMs;
  }

  /** The length of a default wait of `ms`, which grows with the round trip between the nodes. */
  stretched(ms: number): number {
    return (ms * this.#deadlineMs) / DEADLINE_MS;
  }

  /** The node that gets all requests, until it fails. */
  get current(): string {
    return this.urls[this.#current] as string;
  }

  failed(url: string): void {
    if (url !== this.current) return;
    this.#current = (this.#current + 1) % this.urls.length;
    this.#greeting = undefined;
  }

  /** The last greeting, unless it is old, or its process was silent for more than `silentMsMax`. */
  async greeting(url: string, withinMs: number, silentMsMax: number, signal?: AbortSignal): Promise<Greeting> {
    const last = url === this.current ? this.#greeting : undefined;
    if (last?.isFresh && !(last.ticket && performance.now() - last.heardAt > silentMsMax)) return last;
    const answer = await this.exchange(url, { method: "POST", path: "/v1/clients", signal }, withinMs);
    const client = answer.json<NewClient>();
    this.#deadlineMs = Math.max(client.deadline_ms ?? 0, DEADLINE_MS);
    const greeting = new Greeting(client);
    if (url === this.current) this.#greeting = greeting;
    return greeting;
  }

  async exchange(url: string, request: Request, withinMs: number): Promise<Answer> {
    const abort = new AbortController();
    const timer = setTimeout(() => abort.abort(new Error(`no answer within ${Math.round(withinMs)} ms`)), withinMs);
    const { signal } = request;
    const forget = onAbort(signal, () => abort.abort(signal?.reason));
    try {
      return (await Answer.of(await this.open(url, request, abort.signal))).checked();
    } catch (thrown) {
      throw signal?.aborted && !(thrown instanceof NotApplied) ? aborted(signal) : thrown;
    } finally {
      clearTimeout(timer);
      forget();
    }
  }

  /** Whether no copy of a request has left. Any `fetch` but Node's own may have tried an older connection first. */
  isUnsent(error: NotApplied): boolean {
    return isUnreachable(error) && !this.#fetch && isFetchOfNode();
  }

  open(url: string, { method, path, headers, body }: Request, signal: AbortSignal): Promise<Response> {
    const all = headersOf({ ...headers, authorization: this.#authorization, traceparent: this.#traceparent?.() });
    // Some frameworks put a cache behind the global `fetch`.
    const init: RequestInit = { method, headers: all, body: body as BodyInit, signal, cache: "no-store" };
    // A node never redirects, and `fetch` would turn a write into a read.
    return (this.#fetch ?? fetch)(url + path, { ...init, redirect: "manual" });
  }
}

/** Leaves out absent fields, and refuses those that `fetch` would not send. */
export function headersOf(fields: Fields = {}): Record<string, string> {
  const given = Object.entries(fields).filter((field): field is [string, string] => field[1] !== undefined);
  const wrong = given.find(([, value]) => /[^ -~]/.test(value));
  if (wrong) throw new NotApplied(`${wrong[0]} takes only printable ASCII`);
  return Object.fromEntries(given);
}

/** Whether the last try to connect has failed. Not every runtime tells. */
export function isUnreachable({ cause }: NotApplied): boolean {
  return cause instanceof Error && "code" in cause && (cause.code === "ECONNREFUSED" || cause.code === "ENOTFOUND");
}

/** Bun and Deno claim a version of Node too. Frameworks wrap the global `fetch`, and a dispatcher may retry. */
function isFetchOfNode(): boolean {
  const globals = globalThis as { process?: { versions?: { node?: string } } } & Record<symbol, object | undefined>;
  if (!globals.process?.versions?.node || "Bun" in globals || "Deno" in globals) return false;
  const dispatcher = globals[Symbol.for("undici.globalDispatcher.1")];
  return /undici|\bfetchImpl\b/i.test(String(fetch)) && (!dispatcher || dispatcher.constructor.name === "Agent");
}

export function refusal(problem: Problem): NotApplied {
  const retryable = problem.retryable ?? [408, 429, 503].includes(problem.status);
  const marked = problem.fenced ? Fenced : problem.denied ? Denied : NotApplied;
  const kind = { 401: Denied, 403: Denied, 412: Conflict }[problem.status] ?? marked;
  return new kind(problem.detail, { problem, retryable });
}

/** What an exchange has thrown, as the error of a read. For a write, `retry.ts` decides the outcome. */
export function failure(url: string, thrown: unknown): NotApplied {
  if (thrown instanceof NotApplied) return thrown;
  const cause = (thrown instanceof Error && thrown.cause) || thrown;
  return new NotApplied(`${url}: ${cause instanceof Error ? cause.message : cause}`, { retryable: true, cause });
}
