// Starts BullMQ workers behind a balancer that picks a random port for each connection, and prints how many the queue counts.
import { once } from "node:events";
import { createRequire } from "node:module";
import { connect, createServer } from "node:net";

const { Queue, Worker } = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/bullmq`);
const [count, ...ports] = process.argv.slice(2).map(Number);
const host = "127.0.0.1";
// Each connection would warn of the eviction policy.
console.warn = () => {};

const balancer = createServer((client) => {
  client.pipe(connect(ports[Math.floor(Math.random() * ports.length)], host)).pipe(client);
});
await once(balancer.listen(0, host), "listening");
const connection = { host, port: balancer.address().port };

const workers = Array.from({ length: count }, () => new Worker("counted", async () => {}, { connection }));
await Promise.all(workers.map((worker) => once(worker, "drained")));
console.log(await new Queue("counted", { connection }).getWorkersCount());
process.exit(0);
