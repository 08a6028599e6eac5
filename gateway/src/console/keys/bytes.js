// Keys and values are any bytes that clients wrote. This module converts them for the API's JSON and for addresses.

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** @param {number} number */
export const hex = (number) => number.toString(16).padStart(2, "0");

/** One character for each byte. Such strings compare and sort as their bytes do. @param {Uint8Array} bytes */
export function latin1(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return text;
}

/** @param {string} text */
export function fromLatin1(text) {
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** @param {Uint8Array} bytes */
export const base64 = (bytes) => btoa(latin1(bytes));

/**
 * The bytes of a field such as `key` or `value`, which the API gives as text or in base64.
 * @param {Record<string, any>} item
 * @param {string} field
 */
export function bytesOf(item, field) {
  return field in item ? utf8(item[field]) : fromLatin1(atob(item[`${field}_base64`] ?? ""));
}

/** One part of an address. @param {Uint8Array} bytes */
export const encoded = (bytes) => latin1(bytes).replace(/[^\w:.-]/g, (it) => `%${hex(it.charCodeAt(0))}`);

/** @param {string} part */
export function decoded(part) {
  const byte = (/** @type {string} */ escape) => String.fromCharCode(parseInt(escape.slice(1), 16));
  return fromLatin1(latin1(utf8(part)).replace(/%[0-9a-f]{2}/gi, byte));
}
