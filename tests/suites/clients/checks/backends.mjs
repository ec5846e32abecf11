// Frameworks that use lists, sets and streams: Socket.IO adapters and per-user sessions.
// Prints "done" only if every assertion passes.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const load = createRequire(import.meta.url);
const from = (name) => load(`${process.env.NODE_MODULES}/${name}`);
const [host, port] = process.argv.slice(2);
const Redis = from("ioredis");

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

await roomsOfSocketIo();
await sessionsByUser();
console.log("done");
process.exit(0);
