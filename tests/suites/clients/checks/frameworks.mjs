// Node.js middleware for sessions, rate limits and locks. Prints "done" only if every assertion passes.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const load = createRequire(import.meta.url);
const from = (name) => load(`${process.env.NODE_MODULES}/${name}`);
const [host, port] = process.argv.slice(2);

const { createClient } = from("redis");
const client = createClient({ socket: { host, port: Number(port) } });
await client.connect();

async function sessions() {
  const { RedisStore } = from("connect-redis");
  const store = new RedisStore({ client });
  const session = { cookie: { originalMaxAge: 60_000 }, user: "ann" };
  await store.set("id", session);
  assert.deepEqual(await store.get("id"), session);
  await store.touch("id", session);
  assert.deepEqual(await store.ids(), ["id"]);
  assert.equal(await store.length(), 1);
  await store.destroy("id");
  assert.equal(await store.get("id"), null);
}

async function rateLimits() {
  const { RedisStore } = from("rate-limit-redis");
  const store = new RedisStore({ sendCommand: (...words) => client.sendCommand(words) });
  store.init({ windowMs: 60_000 });
  assert.equal((await store.increment("visitor")).totalHits, 1);
  const { totalHits, resetTime } = await store.increment("visitor");
  assert.equal(totalHits, 2);
  assert.ok(resetTime > Date.now() + 50_000);
  assert.equal((await store.get("visitor")).totalHits, 2);
  await store.decrement("visitor");
  await store.resetKey("visitor");
  assert.equal((await store.increment("visitor")).totalHits, 1);
}

async function locks() {
  const Redis = from("ioredis");
  const Redlock = from("redlock");
  const redis = new Redis(port, host);
  const redlock = new Redlock([redis], { retryCount: 0 });
  const lock = await redlock.lock(["{seat}1", "{seat}2"], 60_000);
  await assert.rejects(redlock.lock("{seat}2", 60_000), /Exceeded/);
  await lock.extend(90_000);
  assert.ok((await redis.pttl("{seat}2")) > 60_000);
  await lock.unlock();
  assert.equal(await redis.exists("{seat}1", "{seat}2"), 0);
  redis.disconnect();
}

async function rateLimitsOfFastify() {
  const Redis = from("ioredis");
  const redis = new Redis(port, host);
  const app = from("fastify")();
  await app.register(from("@fastify/rate-limit"), { max: 2, timeWindow: 60_000, redis });
  app.get("/", async () => "page");
  const codes = [];
  for (let visit = 0; visit < 3; visit++) codes.push((await app.inject("/")).statusCode);
  assert.deepEqual(codes, [200, 200, 429]);
  await app.close();
  redis.disconnect();
}

async function flexibleRateLimits() {
  const Redis = from("ioredis");
  const redis = new Redis(port, host);
  const { RateLimiterRedis } = from("rate-limiter-flexible");
  const limiter = new RateLimiterRedis({ storeClient: redis, points: 2, duration: 60 });
  assert.equal((await limiter.consume("visitor")).remainingPoints, 1);
  assert.equal((await limiter.consume("visitor")).remainingPoints, 0);
  await assert.rejects(limiter.consume("visitor"), { consumedPoints: 3 });
  redis.disconnect();
}

async function locksOfSesamecare() {
  const Redis = from("ioredis");
  const { Redlock } = from("@sesamecare-oss/redlock");
  const redis = new Redis(port, host);
  const redlock = new Redlock([redis], { retryCount: 0, db: 1 });
  const lock = await redlock.acquire(["seat"], 60_000);
  await assert.rejects(redlock.acquire(["seat"], 60_000));
  const extended = await lock.extend(90_000);
  assert.equal(await redis.exists("seat"), 0);
  await redis.select(1);
  assert.ok((await redis.pttl("seat")) > 60_000);
  await extended.release();
  assert.equal(await redis.exists("seat"), 0);
  redis.disconnect();
}

await sessions();
await rateLimits();
await rateLimitsOfFastify();
await flexibleRateLimits();
await locks();
await locksOfSesamecare();
await client.close();
console.log("done");
