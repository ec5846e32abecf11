// Keys and values are binary. Non-printable bytes are displayed and entered as \xNN.

/** A binary string with one character per byte, as `atob` returns. Unlike arrays, it can be compared and split. */
export type Bytes = string;

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const ENCODER = new TextEncoder();
/** Matches a multi-byte UTF-8 sequence, or else a single non-ASCII byte. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
/** The label of the empty key, which would otherwise be invisible and be dropped from URLs. */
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
  return text.replace(/\P{ASCII}/gu, (char) => String.fromCharCode(...ENCODER.encode(char)));
}

const hex = (bytes: Bytes) =>
  bytes.replace(/./gs, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** The inverse of `unescaped`. A backslash is escaped only where it would start an escape sequence. */
export function escaped(bytes: Bytes): string {
  return bytes
    .replace(/\\(?=x[\da-fA-F]{2})/g, hex)
    .replace(SEQUENCE, (sequence) => textOf(sequence) ?? hex(sequence))
    .replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (invisible) => hex(bytesOf(invisible)));
}

/** Like `escaped`, but also escapes line breaks and tabs. */
export const escapedLine = (bytes: Bytes) => escaped(bytes).replace(/[\n\t]/g, hex);

/** Parses user input. Each escaped byte is passed through `mapEscaped`. */
export function unescaped(text: string, mapEscaped = (byte: Bytes) => byte): Bytes {
  return bytesOf(text).replace(/\\x([\da-fA-F]{2})/g, (_, digits) =>
    mapEscaped(String.fromCharCode(Number.parseInt(digits, 16))),
  );
}

/** A key name as shown in the UI and in URLs. Distinct names have distinct labels. */
export function labelOf(name: Bytes): string {
  return name === EMPTY ? hex(name) : escapedLine(name).replace(/^ | $/g, hex) || EMPTY;
}

export const nameOf = (label: string): Bytes => (label === EMPTY ? "" : unescaped(label));
