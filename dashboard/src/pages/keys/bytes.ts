// Names and values are bytes, not text. People read and type those that do not print as \xNN.

/** One character for each byte, as `atob` answers. Unlike arrays, these can be compared, joined and split. */
export type Bytes = string;

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const ENCODER = new TextEncoder();
/** What has the shape of one character of UTF-8 beyond ASCII, or else one such byte. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
/** Stands for the empty name, which could be neither seen nor kept in a link. */
const EMPTY = '""';

export function arrayOf(bytes: Bytes): Uint8Array {
  return new Uint8Array(bytes.length).map((_, i) => bytes.charCodeAt(i));
}

/** The bytes as text, or null if they are not UTF-8. */
export function textOf(bytes: Bytes): string | null {
  try {
    return DECODER.decode(arrayOf(bytes));
  } catch {
    return null;
  }
}

export function bytesOf(text: string): Bytes {
  return text.replace(/\P{ASCII}/gu, (letter) => String.fromCharCode(...ENCODER.encode(letter)));
}

const hex = (bytes: Bytes) =>
  bytes.replace(/./gs, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** Text that `unescaped` turns into the same bytes. A backslash stays, unless it would begin an escape. */
export function escaped(bytes: Bytes): string {
  return bytes
    .replace(/\\(?=x[\da-fA-F]{2})/g, hex)
    .replace(SEQUENCE, (sequence) => textOf(sequence) ?? hex(sequence))
    .replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (unseen) => hex(bytesOf(unseen)));
}

/** The same without line breaks and tabs. */
export const escapedLine = (bytes: Bytes) => escaped(bytes).replace(/[\n\t]/g, hex);

/** Reads what somebody typed. Each byte that was an escape passes through `each`. */
export function unescaped(text: string, each = (byte: Bytes) => byte): Bytes {
  return bytesOf(text).replace(/\\x([\da-fA-F]{2})/g, (_, digits) =>
    each(String.fromCharCode(Number.parseInt(digits, 16))),
  );
}

/** A name as the page and its links show it. No two names have the same label. */
export function labelOf(name: Bytes): string {
  return name === EMPTY ? hex(name) : escapedLine(name).replace(/^ | $/g, hex) || EMPTY;
}

export const nameOf = (label: string): Bytes => (label === EMPTY ? "" : unescaped(label));
