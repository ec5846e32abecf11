import { type Bytes, unescaped } from "./bytes";

const literal = (bytes: Bytes) => bytes.replace(/[\\*?[\]]/g, "\\$&");

/** Converts search input to a glob pattern. Text without wildcards becomes a substring match. */
export function patternOf(text: string): Bytes {
  const glob = unescaped(text, literal);
  return /[*?[]/.test(text) ? glob : `*${glob}*`;
}

/** The glob pattern for all keys that start with `prefix`, with metacharacters escaped. */
export function patternOfFolder(prefix: Bytes): Bytes {
  return `${literal(prefix)}*`;
}

/** `folder` and its ancestors: `a:b:` gives `a:` and `a:b:`. */
export function foldersTo(folder: Bytes, separator: Bytes): Bytes[] {
  const parts = folder.split(separator).slice(0, -1);
  return parts.map((_, i) => parts.slice(0, i + 1).join(separator) + separator);
}
