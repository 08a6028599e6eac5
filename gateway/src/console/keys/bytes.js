// Keys and values are any bytes that clients wrote. They reach the page only as text, and addresses only encoded.

const hex = (byte) => byte.toString(16).padStart(2, "0");
export const utf8 = (text) => new TextEncoder().encode(text);

/** The bytes of the field `key` or `value`, which the API gives as text or in base64. */
export function bytesOf(item, field) {
  return field in item ? utf8(item[field]) : Uint8Array.from(atob(item[`${field}_base64`]), (it) => it.charCodeAt(0));
}

function escaped(bytes, plain, escape) {
  const one = (byte) => (plain.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : escape + hex(byte));
  return Array.from(bytes, one).join("");
}

/** One part of an address. */
export const encoded = (bytes) => escaped(bytes, /[\w:.-]/, "%");

export function decoded(part) {
  const bytes = ([text, digits]) => (digits ? parseInt(digits, 16) : [...utf8(text)]);
  return Uint8Array.from([...part.matchAll(/%([0-9a-f]{2})|./gisu)].flatMap(bytes));
}

/** For people. Characters that are invisible, or that change the direction of text, are spelled out. */
export function readable(bytes, bytesMax = Infinity) {
  const [head, isCut] = [bytes.subarray(0, bytesMax), bytes.length > bytesMax];
  const end = isCut ? "…" : "";
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(head, { stream: isCut });
    return text.replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (it) => `\\u{${hex(it.codePointAt(0))}}`) + end;
  } catch {
    return escaped(head, /[ -~]/, "\\x") + end;
  }
}
