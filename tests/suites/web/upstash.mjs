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

const headers = { authorization: `Bearer ${token}` };
assert.deepEqual(await (await fetch(`${url}/set/a%2Fb/1/ex/100`, { headers })).json(), { result: "OK" });
await fetch(`${url}/append/a%2Fb`, { method: "POST", headers, body: "/2" });
assert.equal(await redis.get("a/b"), "1/2");

for (const [subscriber, event] of [[redis.subscribe("news"), "message"], [redis.psubscribe("n*"), "pmessage"]]) {
  const received = new Promise((resolve) => subscriber.on(event, resolve));
  const publishing = setInterval(() => redis.publish("news", { text: "a, b" }), 20);
  assert.deepEqual((await received).message, { text: "a, b" });
  clearInterval(publishing);
  await subscriber.unsubscribe();
}

const unauthorised = new Redis({ url, token: "wrong", enableTelemetry: false, retry: { retries: 0 } });
await assert.rejects(unauthorised.get("n"), /not valid/);
console.log("done");
