// At-most-once delivery. Bun, Deno and proxies may send a request twice, and the client sees only one answer.
//
// A request names its addressee: the process that gave the client its ticket. That process runs one copy, and gives
// each copy the same answer. Any other node runs none, and answers "misdirected": the URL leads to a balancer.
//
// - An eventual write is safe only at its addressee. Upon "misdirected" or a broken connection, send another copy.
// - A linearizable write is safe at any node, if it is marked as a retry. Upon "misdirected", send it in that way. For
//   a while, send further linearizable writes to that URL in that way from the start.
// - If a balancer has failed to reach two addressees in a row, name no addressee at that URL for a while.
import { NotApplied } from "./errors.js";
import type { Greeting } from "./ids.js";
import { type Answer, type Nodes, type Request, failure } from "./nodes.js";

/** Among three nodes, a random balancer misses the addressee so often for one request in 400,000. */
const MISSES_MAX = 32;

/** Nothing but a further copy can save a merging command. */
const MISSES_OF_MERGE_MAX = 256;

/** Broken connections after which a request is not sent again to its addressee. */
const BREAKS_MAX = 2;

/** How long the client goes by what it has learnt of a URL. */
const SPREADS_MS = 60_000;
const HIDES_MS = 600_000;

/** What has happened to the copies of one attempt. */
export interface Copies {
  /** The client has not seen the answer to some copy. */
  isLost?: true;
  /** Some copy has reached another node than its addressee. */
  isMisdirected?: true;
}

export interface Addressed {
  url: string;
  greeting: Greeting;
  request: Request;
  /** By `performance.now()`. */
  end: number;
  kind: "write" | "merge" | "linearizable";
}

export function isMisdirected({ problem }: NotApplied): boolean {
  return problem?.status === 410;
}

export class Deliveries {
  readonly #free: number[] = [];
  #slots = 0;
  #sequence = 0;
  /** By URL, until when it counts as a balancer. */
  readonly #spreads = new Map<string, number>();
  /** By URL, until when it counts as a balancer that leads to no addressee, such as one that hashes the path. */
  readonly #hides = new Map<string, number>();
  /** By URL, when the client last gave up on an addressee. */
  readonly #missed = new Map<string, number>();

  constructor(private readonly nodes: Nodes) {}

  spreads(url: string): boolean {
    return performance.now() < (this.#spreads.get(url) ?? 0);
  }

  hides(url: string): boolean {
    return performance.now() < (this.#hides.get(url) ?? 0);
  }

  async send({ url, greeting, request, end, kind }: Addressed, copies: Copies): Promise<Answer> {
    const slot = this.#free.pop() ?? this.#slots++;
    const headers = { ...request.headers, "quorate-delivery": `${greeting.ticket}.${slot}.${++this.#sequence}` };
    const missesMax = kind === "merge" ? MISSES_OF_MERGE_MAX : MISSES_MAX;
    try {
      for (let [misses, breaks] = [0, 0]; ; ) {
        const result = await this.nodes
          .exchange(url, { ...request, headers }, end - performance.now())
          .catch((thrown) => failure(url, thrown));
        if (!(result instanceof NotApplied)) {
          greeting.heardAt = performance.now();
          return result;
        }
        const isOver = performance.now() >= end - 1 || request.signal?.aborted;
        if (isMisdirected(result)) {
          copies.isMisdirected = true;
          if (kind === "linearizable") this.#spreads.set(url, performance.now() + SPREADS_MS);
          else if (++misses < missesMax && !isOver) continue;
          else this.#miss(url, greeting);
        } else if (!result.problem && !this.nodes.isUnsent(result)) {
          copies.isLost = true;
          if (kind !== "linearizable" && breaks++ < BREAKS_MAX && !isOver) continue;
        }
        throw result;
      }
    } finally {
      this.#free.push(slot);
    }
  }

  /** The addressee may have died. If a ticket that was fetched after such a miss is missed too, the balancer is why. */
  #miss(url: string, { receivedAt }: Greeting): void {
    const [last, now] = [this.#missed.get(url) ?? -Infinity, performance.now()];
    if (receivedAt > last && now - last < SPREADS_MS) this.#hides.set(url, now + HIDES_MS);
    this.#missed.set(url, now);
  }
}
