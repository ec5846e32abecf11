import { type Bytes, unescaped } from "./bytes";

const literal = (bytes: Bytes) => bytes.replace(/[\\*?[\]]/g, "\\$&");

/** What the user typed as a glob: text without wildcards finds all keys that contain it. */
export function patternOf(text: string): Bytes {
  const glob = unescaped(text, literal);
  return /[*?[]/.test(text) ? glob : `*${glob}*`;
}

/** The glob of all keys that start with `prefix`, whatever characters it has. */
export function patternOfFolder(prefix: Bytes): Bytes {
  return `${literal(prefix)}*`;
}

/** All folders on the way to `folder`, itself included: `a:b:` gives `a:` and `a:b:`. */
export function foldersTo(folder: Bytes, separator: Bytes): Bytes[] {
  const parts = folder.split(separator).slice(0, -1);
  return parts.map((_, i) => parts.slice(0, i + 1).join(separator) + separator);
}
