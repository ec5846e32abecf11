// Runs ioredis' Cluster until killed: see `survives_failover` in ../__main__.py.
import { createRequire } from "node:module";
import { work } from "./work.mjs";

const Redis = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/ioredis`);
const nodes = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const scaleReads = process.env.READS_REPLICAS ? "slave" : "master";
const client = new Redis.Cluster(nodes, { scaleReads, redisOptions: { commandTimeout: 5000 } });
client.on("error", () => {});
await work("ioredis", client);
