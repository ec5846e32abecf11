// Fails the build when the bundle exceeds its size budget. Sizes are gzipped, as the node serves them.
import { readdirSync, readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";

const FIRST_LOAD_KB = 180;
const TOTAL_KB = 250;

const dist = new URL("dist/", import.meta.url);
const size = (path) => gzipSync(readFileSync(new URL(path, dist)), { level: 9 }).length / 1000;

const files = readdirSync(dist, { recursive: true, withFileTypes: true }).filter((file) => file.isFile());
const paths = files.map((file) => `${file.parentPath}/${file.name}`);
const total = paths.reduce((sum, path) => sum + size(`file://${path}`), 0);

const page = readFileSync(new URL("index.html", dist), "utf8");
const linked = [...page.matchAll(/(?:src|href)="\/ui\/([^"]+)"/g)].map((match) => match[1]);
const first = size("index.html") + linked.reduce((sum, path) => sum + size(path), 0);

console.log(
  `first load ${first.toFixed(1)} of ${FIRST_LOAD_KB} KB, all files ${total.toFixed(1)} of ${TOTAL_KB} KB`,
);
process.exit(first > FIRST_LOAD_KB || total > TOTAL_KB ? 1 : 0);
