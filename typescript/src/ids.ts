// Operation ids: CLIENT.SLOT.SEQUENCE.TIME, with at most one operation in flight per request slot.
//
// A key remembers the last operation of each slot, so a reused slot costs it no memory. When it forgets a slot, it
// refuses all ids up to that slot's time. So a late copy of a request is never applied again.
import type { NewClient } from "./api.js";

/** A node's clock is read again after this time. */
const GREETING_MS = 60_000;

/** A new client id is fetched after so many of its 65,535 slots. */
const SLOTS_MAX = 16_384;

/** A slot whose time is further ahead was dated by a wrong clock. */
const AHEAD_MS_MAX = 1_000;

/** A client id and a ticket from a node, and that node's clock. */
export class Greeting {
  readonly receivedAt = performance.now();
  /** When the process that gave the ticket has last answered. */
  heardAt = this.receivedAt;
  #slots = 0;

  constructor(private readonly answer: NewClient) {}

  /** None from the nodes of earlier releases. */
  get ticket(): string | undefined {
    return this.answer.ticket;
  }

  get isFresh(): boolean {
    return performance.now() - this.receivedAt < GREETING_MS && this.#slots < SLOTS_MAX;
  }

  /** The node's clock shows at least this. */
  get nowMs(): number {
    return Math.floor(this.answer.now_ms + performance.now() - this.receivedAt);
  }

  newSlot(): string {
    return `${this.answer.client}.${this.#slots++}`;
  }
}

export interface OperationId {
  text: string;
  /** Frees its slot. Only for a known outcome: the next operation would replace the record of this one. */
  release?(): void;
}

export class OperationIds {
  readonly #free: { name: string; issuedMs: number }[] = [];
  /** The first id has 2. A key takes slot 0 with the number 1 for an idempotency key, and remembers that longer. */
  #sequence = 1;

  issue(greeting: Greeting): OperationId {
    let slot = this.#free.pop();
    if (!slot || slot.issuedMs > greeting.nowMs + AHEAD_MS_MAX) slot = { name: greeting.newSlot(), issuedMs: 0 };
    slot.issuedMs = Math.max(greeting.nowMs, slot.issuedMs + 1);
    return { text: `${slot.name}.${++this.#sequence}.${slot.issuedMs}`, release: () => this.#free.push(slot) };
  }
}
