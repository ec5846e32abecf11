// Runs node-redis' cluster client until killed: see `survives_failover` in ../__main__.py.
import { createRequire } from "node:module";
import { work } from "./work.mjs";

const { createCluster } = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/redis`);
const rootNodes = process.argv.slice(2).map((port) => ({ url: `redis://127.0.0.1:${port}` }));
const client = createCluster({ rootNodes });
client.on("error", () => {});
client.on("node-error", () => {});
await client.connect();
await work("node-redis", client);
