// Tests @upstash/redis, a Redis-over-HTTP client: node upstash.mjs PACKAGE URL TOKEN
import assert from "node:assert/strict";
import { pathToFileURL } from "node:url";

const [packagePath, url, token] = process.argv.slice(2);
const { Redis } = await import(pathToFileURL(`${packagePath}/nodejs.mjs`));
const redis = new Redis({ url, token, enableTelemetry: false, retry: { retries: 0 } });

assert.equal(await redis.set("user", { name: "Zoë" }, { ex: 100 }), "OK");
assert.deepEqual(await redis.get("user"), { name: "Zoë" });
assert.equal(await redis.get("nobody"), null);
assert.equal(await redis.set("user", 1, { nx: true }), null);
assert.equal(await redis.incrby("n", 7), 7);
assert.deepEqual(await redis.mget("n", "nobody"), [7, null]);
assert.deepEqual(await redis.pipeline().set("a", "OK").get("a").del("a").exec(), ["OK", "OK", 1]);
assert.deepEqual(await redis.multi().incr("n").incr("n").exec(), [8, 9]);
await assert.rejects(redis.incr("user"), /not an integer/);
const unauthorised = new Redis({ url, token: "wrong", enableTelemetry: false, retry: { retries: 0 } });
await assert.rejects(unauthorised.get("n"), /not valid/);
console.log("done");
