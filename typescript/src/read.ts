// Keys and values: text or bytes, and how URLs and JSON carry them.
import type { Item, StoredValue } from "./api.js";
import { described } from "./arguments.js";
import { NotApplied, Siblings } from "./errors.js";

const OUTLINE = "application/vnd.quorate.outline+json";

/** Bytes, or a text that is stored as UTF-8. */
export type Data = string | Uint8Array;

/** One of a key's values. */
export interface Sibling {
  bytes: Uint8Array;
  contentType?: string;
  /** When it expires, in milliseconds since 1970. */
  expiresMs?: number;
}

/** Makes one value of two or more, which come oldest first. `siblings` has their bytes. */
export type Resolve<In = Data, Out = string> = "newest" | ((values: Out[], siblings: Sibling[]) => In);

/** How a handle writes and reads values. */
export interface Format<In, Out> {
  /** `earlier` has the values from which this one was made. */
  encode(value: In, earlier?: Sibling[]): Uint8Array;
  decode(bytes: Uint8Array): Out;
  contentType?: string;
  resolver?(siblings: Sibling[]): Uint8Array;
}

/** What a key holds. */
export class Read<V = string> {
  readonly #format: Format<never, V>;
  #resolved?: Uint8Array;

  constructor(
    format: Format<never, V>,
    readonly keyBytes: Uint8Array,
    /** Oldest first. None if the key has no value; several after concurrent writes. */
    readonly siblings: Sibling[],
    /** A write with this context replaces these values, and no others. */
    readonly context: string,
    /** At `linearizable`: the key's version, for `cas`. */
    readonly token?: string,
    /** At `within:T`, if one replica has answered alone: by how much it can be behind. */
    readonly behindMs?: number,
  ) {
    this.#format = format;
  }

  get key(): string {
    return toText(this.keyBytes);
  }

  /** All values, as text or as JSON. */
  get values(): V[] {
    return this.siblings.map((sibling) => this.#decode(this.#data(sibling)));
  }

  /** The only value, or what the handle's resolver makes of several. Without a resolver, several throw `Siblings`. */
  get bytes(): Uint8Array | undefined {
    const [{ resolver }, { length }] = [this.#format, this.siblings];
    if (length < 2) return this.siblings[0] && this.#data(this.siblings[0]);
    if (!resolver) throw new Siblings(`"${this.key}" has ${length} values: merge them, or give the option resolve`);
    return (this.#resolved ??= resolver(this.siblings.map((sibling) => ({ ...sibling, bytes: this.#data(sibling) }))));
  }

  /** As `bytes`, but as text or as JSON. */
  get value(): V | undefined {
    return this.bytes && this.#decode(this.bytes);
  }

  #decode(bytes: Uint8Array): V {
    try {
      return this.#format.decode(bytes);
    } catch (cause) {
      throw new NotApplied(`"${this.key}" cannot be read as JSON: ${(cause as Error).message}`, { cause });
    }
  }

  #data({ bytes, contentType }: Sibling): Uint8Array {
    if (contentType === OUTLINE) throw new NotApplied(`"${this.key}" is a large collection: use .hash() or the like`);
    return bytes;
  }
}

const [encoder, decoder] = [new TextEncoder(), new TextDecoder("utf-8", { ignoreBOM: true })];

export const TEXT: Format<Data, string> = { encode: toBytes, decode: toText };

export function jsonFormat<T>({ resolver }: Format<never, unknown>): Format<T, T> {
  const encode = (value: T, earlier?: Sibling[]) => toBytes(toJson(value, earlier));
  const decode = (bytes: Uint8Array) => fromJson(toText(bytes)) as T;
  return { encode, decode, contentType: "application/json", resolver };
}

/** A number holds any 15 digits, unless its exponent is extreme. */
const MAY_ROUND = /\d{16}|[\d.]{17}|\d[eE][-+]?\d{3}/;

/** Parses JSON, and tells `onNumber` how each number was written. */
export function parseJson(text: string, onNumber: (holder: object, name: string, source: string) => void): unknown {
  return JSON.parse(text, function (this: object, name: string, value: unknown, context?: { source?: string }) {
    if (typeof value === "number") onNumber(this, name, context?.source ?? String(value));
    return value;
  });
}

/** Refuses a whole number that JavaScript would round, such as an id. */
function fromJson(text: string): unknown {
  if (!MAY_ROUND.test(text)) return JSON.parse(text);
  return parseJson(text, (_holder, _name, source) => {
    if (/^-?\d{16,}$/.test(source) && Number(source).toLocaleString("en", { useGrouping: false }) !== source) {
      throw new RangeError(`a number cannot hold ${source} exactly; read the value as text, without json()`);
    }
  });
}

/** For each number of these values, the ways in which they have written it. None if no number was rounded. */
function spellings(earlier: Sibling[]): Map<number, Set<string>> {
  const [texts, all] = [earlier.map(({ bytes }) => toText(bytes)), new Map<number, Set<string>>()];
  for (const text of texts.some((it) => MAY_ROUND.test(it)) ? texts : []) {
    try {
      parseJson(text, (_holder, _name, source) => {
        const number = Number(source);
        all.set(number, (all.get(number) ?? new Set<string>()).add(MAY_ROUND.test(source) ? source : String(number)));
      });
    } catch {
      // A value that is no JSON has given the caller no number.
    }
  }
  return all;
}

/** The format with this resolver, if one is given. */
export function resolving<In, Out>(format: Format<In, Out>, resolve?: Resolve<In, Out>): Format<In, Out> {
  if (!resolve) return format;
  if (resolve === "newest") return { ...format, resolver: (siblings) => (siblings.at(-1) as Sibling).bytes };
  const values = (siblings: Sibling[]) => siblings.map(({ bytes }) => format.decode(bytes));
  return { ...format, resolver: (siblings) => format.encode(resolve(values(siblings), siblings), siblings) };
}

/**
 * Refuses what `JSON.stringify` would change without a word, as it makes `{}` of a Map, and `null` of NaN.
 * A number that was rounded when it was read from an `earlier` value gets its digits back.
 */
export function toJson(value: unknown, earlier: Sibling[] = []): string {
  const known = spellings(earlier);
  const checked = function (this: Record<string, unknown>, name: string, it: unknown) {
    const [source, other] = (typeof it === "number" && known.get(it)) || [];
    if (other) throw new NotApplied(`a number cannot tell ${source} from ${other}; change the value without json()`);
    if (source) return (JSON as unknown as { rawJSON(text: string): unknown }).rawJSON(source);
    if (it === null && this[name] instanceof Date) throw new NotApplied("JSON cannot hold an invalid Date");
    const isLost = it instanceof Map || it instanceof Set || it instanceof Promise || ArrayBuffer.isView(it);
    const isOther = typeof it === "number" ? !Number.isFinite(it) : /function|symbol|bigint/.test(typeof it);
    if (isLost || isOther || value === undefined) throw new NotApplied(`JSON cannot hold ${described(it)}`);
    return it;
  };
  try {
    return JSON.stringify(value, checked);
  } catch (cause) {
    throw cause instanceof NotApplied ? cause : new NotApplied(`this is no JSON: ${cause}`, { cause });
  }
}

export function toBytes(data: Data): Uint8Array {
  if (typeof data === "string") return encoder.encode(data);
  if (!ArrayBuffer.isView(data)) throw new NotApplied(`a key or value is a string or a Uint8Array, not ${typeof data}`);
  // Plain JavaScript may pass any view, whose elements need not be bytes.
  const view: ArrayBufferView = data;
  return view instanceof Uint8Array ? view : new Uint8Array(view.buffer, view.byteOffset, view.byteLength);
}

export function toText(bytes: Uint8Array): string {
  return decoder.decode(bytes);
}

/** In byte order. */
export function compare(one: Data, other: Data): number {
  const [a, b] = [toBytes(one), toBytes(other)];
  const at = a.findIndex((byte, index) => byte !== b[index]);
  return at < 0 ? a.length - b.length : (a[at] ?? 0) - (b[at] ?? -1);
}

export function toBase64(data: Data): string {
  return toBytes(data).toBase64();
}

export function percentEncoded(data: Data): string {
  const encoded = (byte: number) =>
    byte < 128 ? encodeURIComponent(String.fromCharCode(byte)) : `%${byte.toString(16)}`;
  return Array.from(toBytes(data), encoded).join("");
}

export function percentDecoded(text: string): Uint8Array {
  const byte = (part: string) => (part.length > 1 ? parseInt(part.slice(1), 16) : part.charCodeAt(0));
  return Uint8Array.from(text.match(/%..|./g) ?? [], byte);
}

export function readOf<V>(format: Format<never, V>, item: Item, behindMs?: number): Read<V> {
  const [key, siblings] = [either(item.key, item.key_base64), (item.siblings ?? []).map(siblingOf)];
  return new Read(format, key, siblings, item.context ?? "", item.token ?? undefined, behindMs);
}

export function siblingOf(stored: StoredValue): Sibling {
  const bytes = either(stored.value, stored.value_base64);
  return { bytes, contentType: stored.content_type ?? undefined, expiresMs: stored.expires_ms ?? undefined };
}

export function either(text?: string | null, base64?: string | null): Uint8Array {
  return base64 ? Uint8Array.fromBase64(base64) : toBytes(text ?? "");
}
