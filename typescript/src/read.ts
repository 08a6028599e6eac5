// Keys and values: text or bytes, and how URLs and JSON carry them.
import type { Item, StoredValue } from "./api.js";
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

/** What a key holds. */
export class Read {
  constructor(
    readonly keyBytes: Uint8Array,
    /** Oldest first. None if the key has no value; several after concurrent writes. */
    readonly siblings: Sibling[],
    /** A write with this context replaces these values, and no others. */
    readonly context: string,
    /** At `linearizable`: the key's version, for `cas`. */
    readonly token?: string,
    /** At `within:T`, if one replica has answered alone: by how much it can be behind. */
    readonly behindMs?: number,
  ) {}

  get key(): string {
    return toText(this.keyBytes);
  }

  /** All values, as text. */
  get values(): string[] {
    return this.siblings.map((sibling) => toText(this.#data(sibling)));
  }

  /** The only value. Throws `Siblings` if there are several. */
  get bytes(): Uint8Array | undefined {
    if (this.siblings.length > 1) throw new Siblings(`"${this.key}" has ${this.siblings.length} values: merge them`);
    return this.siblings[0] && this.#data(this.siblings[0]);
  }

  /** The only value, as text. Throws `Siblings` if there are several. */
  get value(): string | undefined {
    return this.bytes && toText(this.bytes);
  }

  #data({ bytes, contentType }: Sibling): Uint8Array {
    if (contentType === OUTLINE) throw new NotApplied(`"${this.key}" is a large collection: use .hash() or the like`);
    return bytes;
  }
}

const [encoder, decoder] = [new TextEncoder(), new TextDecoder("utf-8", { ignoreBOM: true })];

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
  return btoa(Array.from(toBytes(data), (byte) => String.fromCharCode(byte)).join(""));
}

export function percentEncoded(data: Data): string {
  const encoded = (byte: number) =>
    byte < 128 ? encodeURIComponent(String.fromCharCode(byte)) : `%${byte.toString(16)}`;
  return Array.from(toBytes(data), encoded).join("");
}

export function readOf(item: Item, behindMs?: number): Read {
  const siblings = (item.siblings ?? []).map(siblingOf);
  return new Read(either(item.key, item.key_base64), siblings, item.context ?? "", item.token ?? undefined, behindMs);
}

export function siblingOf(stored: StoredValue): Sibling {
  const bytes = either(stored.value, stored.value_base64);
  return { bytes, contentType: stored.content_type ?? undefined, expiresMs: stored.expires_ms ?? undefined };
}

export function either(text?: string | null, base64?: string | null): Uint8Array {
  return base64 ? Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)) : toBytes(text ?? "");
}
