// Frameworks that use lists, sets and streams: job queues, Socket.IO adapters and per-user sessions.
// Prints "done" only if every assertion passes.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const load = createRequire(import.meta.url);
const from = (name) => load(`${process.env.NODE_MODULES}/${name}`);
const [host, port] = process.argv.slice(2);
const Redis = from("ioredis");

// Retried, dependent and delayed jobs.
async function jobsOfBullmq() {
  const { FlowProducer, Queue, QueueEvents, Worker } = from("bullmq");
  const connection = { host, port: Number(port), maxRetriesPerRequest: null };
  const queue = new Queue("mail", { connection });
  const events = new QueueEvents("mail", { connection });
  const flow = new FlowProducer({ connection });
  const failed = new Set();
  const work = async (job) => {
    if (job.name === "shaky" && !failed.has(job.id)) {
      failed.add(job.id);
      throw new Error("on purpose");
    }
    if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
    return job.data.number * 2;
  };
  const worker = new Worker("mail", work, { connection, concurrency: 4 });
  await Promise.all([events.waitUntilReady(), worker.waitUntilReady()]);
  const numbers = Array.from({ length: 30 }, (_, number) => number);
  const jobs = await queue.addBulk(numbers.map((number) => ({ name: "double", data: { number } })));
  const results = await Promise.all(jobs.map((job) => job.waitUntilFinished(events, 20_000)));
  assert.deepEqual(results, numbers.map((number) => number * 2));
  const shaky = await queue.add("shaky", { number: 4 }, { attempts: 2, backoff: 10 });
  assert.equal(await shaky.waitUntilFinished(events, 20_000), 8);
  const later = await queue.add("double", { number: 5 }, { delay: 50, priority: 2 });
  assert.equal(await later.waitUntilFinished(events, 20_000), 10);
  const child = (number) => ({ name: "double", queueName: "mail", data: { number } });
  const sum = await flow.add({ name: "sum", queueName: "mail", children: [child(1), child(2)] });
  assert.equal(await sum.job.waitUntilFinished(events, 20_000), 6);
  const counts = await queue.getJobCounts("completed", "failed", "delayed", "wait");
  assert.deepEqual(counts, { completed: 35, failed: 0, delayed: 0, wait: 0 });
  await worker.close();
  await queue.obliterate();
  await Promise.all([events.close(), flow.close(), queue.close()]);
}

// A broadcast from one server reaches the clients of another, in order.
async function roomsOfSocketIo() {
  const { Server } = from("socket.io");
  const { io } = from("socket.io-client");
  const { createAdapter } = from("@socket.io/redis-streams-adapter");
  const nodes = [];
  for (let index = 0; index < 2; index++) {
    const redis = new Redis(port, host);
    const http = createServer();
    const server = new Server(http, { adapter: createAdapter(redis) });
    server.on("connection", (socket) => socket.join("room"));
    http.listen(0, "127.0.0.1");
    await once(http, "listening");
    const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
    nodes.push({ redis, server, client, received: [] });
  }
  for (const { client, received } of nodes) {
    client.on("news", (number) => received.push(number));
    if (!client.connected) await once(client, "connect");
  }
  const [one, other] = nodes;
  for (let tries = 0; (await one.server.in("room").fetchSockets()).length < 2; tries++) {
    assert.ok(tries < 200, "the servers find each other");
  }
  for (let number = 0; number < 20; number++) one.server.to("room").emit("news", number);
  other.server.to("room").emit("news", "last");
  for (let waited = 0; nodes.some(({ received }) => received.length < 21); waited++) {
    assert.ok(waited < 500, `received ${JSON.stringify(nodes.map(({ received }) => received))}`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  const numbers = Array.from({ length: 20 }, (_, number) => number);
  for (const { received } of nodes) assert.deepEqual(received.filter((it) => it !== "last"), numbers);
  for (const { redis, server, client } of nodes) {
    client.close();
    await server.close();
    redis.disconnect();
  }
}

async function sessionsByUser() {
  const { ioredis } = await import(
    `${process.env.NODE_MODULES}/@lucia-auth/adapter-session-redis/dist/index.js`
  );
  const redis = new Redis(port, host);
  const store = ioredis(redis)();
  const session = (id) => ({
    id, user_id: "ann", active_expires: Date.now() + 50_000, idle_expires: Date.now() + 100_000,
  });
  for (const id of ["phone", "laptop", "old"]) await store.setSession(session(id));
  await store.deleteSession("old");
  const ids = (await store.getSessionsByUserId("ann")).map(({ id }) => id);
  assert.deepEqual(ids.sort(), ["laptop", "phone"]);
  await store.deleteSessionsByUserId("ann");
  assert.equal(await store.getSession("phone"), null);
  redis.disconnect();
}

await jobsOfBullmq();
await roomsOfSocketIo();
await sessionsByUser();
console.log("done");
process.exit(0);
