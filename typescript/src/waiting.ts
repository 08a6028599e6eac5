// Pauses and waits that an AbortSignal ends.
import { NotApplied } from "./errors.js";

export function aborted(signal: AbortSignal): NotApplied {
  return new NotApplied("the call was aborted", { cause: signal.reason });
}

export function backoffMs(failures: number): number {
  return Math.random() * Math.min(10 * 2 ** failures, 300);
}

/** Ends early, and without an error, when `signal` aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => (forget(), resolve()), signal?.aborted ? 0 : Math.max(ms, 0));
    const forget = onAbort(signal, () => (clearTimeout(timer), resolve()));
  });
}

/** The callbacks of each signal. They share one listener, because Node warns of more than ten. */
const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `react` when `signal` aborts, also at once. Returns the function that undoes this. */
export function onAbort(signal: AbortSignal | undefined, react: () => void): () => void {
  if (signal?.aborted) react();
  if (!signal || signal.aborted) return () => {};
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) signal.addEventListener("abort", () => all.forEach((each) => each()), { once: true });
  listeners.set(signal, all.add(react));
  return () => void all.delete(react);
}

/** Waits for work that goes on without this caller. */
export function unlessAborted<T>(work: Promise<T>, signal?: AbortSignal): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    work.then(resolve, reject).finally(onAbort(signal, () => reject(aborted(signal))));
  });
}
