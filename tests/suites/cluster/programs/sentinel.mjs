// Runs node-redis 5 and ioredis through Sentinel until killed: see `survives_failover` in ../__main__.py.
// They are given only the node that will fail, and must discover the other Sentinels.
import { createRequire } from "node:module";
import { work } from "./work.mjs";

const load = (name) => createRequire(import.meta.url)(`${process.env.NODE_MODULES}/${name}`);
const seed = () => [{ host: "127.0.0.1", port: Number(process.argv[3]) }];
const nodeRedis = load("redis-client-5").createSentinel({ name: "mymaster", sentinelRootNodes: seed() });
const ioredis = new (load("ioredis"))({ name: "mymaster", sentinels: seed(), commandTimeout: 5000 });
nodeRedis.on("error", () => {});
ioredis.on("error", () => {});
await nodeRedis.connect();
await work("sentinel", { set: (key, value) => nodeRedis.set(key, value), get: (key) => ioredis.get(key) });
