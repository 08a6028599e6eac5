// Checks of arguments at run time. Plain JavaScript has no compiler to refuse `put(key, value, { ttl: 60 })`, and such
// a call must not succeed without its effect.
import { NotApplied } from "./errors.js";

/** Says what is wrong with a value, as in "is a number, not a string". */
export type Rule = (value: unknown) => string | undefined;

/** The parameters of a method, in their order. A name ends in `?` if it is optional, or begins with `...`. */
type Signature = Record<string, Rule>;

/** What people write first who know Redis or Deno KV. */
const MEANT: Record<string, string> = { ttl: "ttlMs", expireIn: "ttlMs", timeout: "timeoutMs", consistency: "level" };

export function rule(expected: string, holds: (value: unknown) => boolean): Rule {
  return (value) => (holds(value) ? undefined : `is ${expected}, not ${described(value)}`);
}

export function described(value: unknown): string {
  if (typeof value === "string") return JSON.stringify(value.length > 40 ? `${value.slice(0, 40)}..` : value);
  if (typeof value === "function") return "a function";
  if (typeof value !== "object" || value === null) return String(value);
  return isRecord(value) ? "an object" : `an instance of ${value.constructor?.name}`;
}

/** Not an array, a `Date`, a `Promise`, an `AbortSignal` or the like. */
export function isRecord(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]";
}

export const isData = (value: unknown) => typeof value === "string" || ArrayBuffer.isView(value);

export const anything: Rule = () => undefined;
export const text = rule("a string", (value) => typeof value === "string");
export const number = rule("a number", (value) => typeof value === "number" && !Number.isNaN(value));
export const boolean = rule("true or false", (value) => typeof value === "boolean");
export const callback = rule("a function", (value) => typeof value === "function");
export const data = rule("a string or a Uint8Array", isData);
export const word = rule("a string, a Uint8Array or a number", (value) => isData(value) || !number(value));

export const pairs = rule("an object, or a list of pairs", (value) =>
  typeof value === "object" && value !== null && (isRecord(value) || Symbol.iterator in value));

export function each(item: Rule): Rule {
  return (value) => {
    if (!Array.isArray(value)) return `is an array, not ${described(value)}`;
    const wrong = Array.from(value, item).find(Boolean);
    return wrong && `has an item that ${wrong}`;
  };
}

/** An object with no other fields than these. A field that is `undefined` counts as absent. */
export function fields(known: Record<string, Rule>): Rule {
  return (value) => {
    const names = () => Object.keys(known).join(", ");
    if (!isRecord(value)) return `is an object with any of ${names()}, not ${described(value)}`;
    for (const name in value) {
      if (value[name] === undefined) continue;
      if (!Object.hasOwn(known, name)) {
        const meant = Object.hasOwn(MEANT, name) && MEANT[name];
        return `takes no "${name}"${meant && meant in known ? `: write ${meant}` : `, only ${names()}`}`;
      }
      const wrong = known[name]?.(value[name]);
      if (wrong) return `has "${name}", which ${wrong}`;
    }
    return undefined;
  };
}

export function check(method: string, signature: Signature, given: unknown[]): void {
  const parameters = Object.entries(signature);
  const rest = parameters.find(([name]) => name.startsWith("..."));
  for (let at = 0; at < Math.max(given.length, parameters.length - (rest ? 1 : 0)); at++) {
    const [name, holds] = parameters[at] ?? rest ?? [];
    if (given[at] === undefined && (!name || name.endsWith("?"))) continue;
    const wrong = holds ? holds(given[at]) : `is one too many: ${described(given[at])}`;
    if (wrong) throw new NotApplied(`${method}: ${name?.replace(/[.?]/g, "") ?? `argument ${at + 1}`} ${wrong}`);
  }
}

type Signatures<T> = { [Method in keyof T]?: Signature };

/** Makes the methods of a class check their arguments. Those that return a promise reject it, and the others throw. */
export function guard<T extends object>(prototype: T, methods: { rejects?: Signatures<T>; throws?: Signatures<T> }) {
  const all = prototype as Record<string, (...given: unknown[]) => unknown>;
  for (const [name, signature] of Object.entries({ ...methods.rejects, ...methods.throws })) {
    const [method, rejects] = [all[name], name in (methods.rejects ?? {})];
    all[name] = function (this: T, ...given: unknown[]) {
      try {
        check(name, signature as Signature, given);
        return method?.apply(this, given);
      } catch (error) {
        if (rejects) return Promise.reject(error);
        throw error;
      }
    };
  }
}

export function whole(number: number): number {
  if (!Number.isSafeInteger(number)) throw new NotApplied(`${number} is not a whole number of at most 53 bits`);
  return number;
}

export function duration(name: string, ms: number): number {
  if (!(ms > 0 && ms <= 86_400_000)) throw new NotApplied(`${name} is above 0 and at most a day, not ${ms}`);
  return ms;
}
