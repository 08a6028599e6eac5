// Limits the number of operations in flight. Node's `fetch` opens a connection for each, and a Quorate node accepts
// only a limited number of connections.
import { NotApplied } from "./errors.js";
import { aborted, onAbort } from "./waiting.js";

export class Queue {
  #free: number;
  readonly #waiting = new Set<() => void>();
  #answeredAt = 0;

  constructor(private readonly concurrency: number) {
    if (!(concurrency >= 1)) throw new NotApplied(`concurrency is at least 1, not ${concurrency}`);
    this.#free = concurrency;
  }

  /** Runs an operation in its turn. If it `isPatient`, its wait begins anew with each answer that others get. */
  async run<T>(operation: () => Promise<T>, waitMs: number, isPatient: boolean, signal?: AbortSignal): Promise<T> {
    if (this.#free >= 1) this.#free--;
    else await this.#turn(waitMs, isPatient, signal);
    try {
      const result = await operation();
      this.#answeredAt = performance.now();
      return result;
    } catch (error) {
      if (error instanceof NotApplied && !error.retryable && !signal?.aborted) this.#answeredAt = performance.now();
      throw error;
    } finally {
      const [next] = this.#waiting;
      if (next) next();
      else this.#free++;
    }
  }

  #turn(waitMs: number, isPatient: boolean, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const begin = () => leave(resolve);
      const leave = (settle: () => void) => {
        this.#waiting.delete(begin);
        clearTimeout(timer);
        forget();
        settle();
      };
      const check = () => {
        const leftMs = isPatient ? this.#answeredAt + waitMs - performance.now() : 0;
        if (leftMs > 0) {
          timer = setTimeout(check, leftMs);
        } else {
          const why = `not sent: this client had ${this.concurrency} other operations under way for too long`;
          leave(() => reject(new NotApplied(why, { retryable: true })));
        }
      };
      if (signal?.aborted) return reject(aborted(signal));
      let timer = setTimeout(check, waitMs);
      const forget = onAbort(signal, () => signal && leave(() => reject(aborted(signal))));
      this.#waiting.add(begin);
    });
  }
}
