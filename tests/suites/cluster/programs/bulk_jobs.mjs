// Adds jobs in ways that send EVALSHA within MULTI: see ../scripts.py. Prints how many were stored.
import { createRequire } from "node:module";

const load = (name) => createRequire(import.meta.url)(`${process.env.NODE_MODULES}/${name}`);
const [url, prefix] = process.argv.slice(2);
const jobs = Array.from({ length: 10 }, (_, number) => ({ name: "job", data: { number } }));
const stored = {};

// A connection sends the source of a script only once, here for a single job.
const Bull = load("bull");
const bull = new Bull("bull", url, { prefix });
await bull.add({ number: -1 });
await bull.addBulk(jobs);
stored.bull = await bull.getWaitingCount();
await bull.close();

const { FlowProducer, Queue } = load("bullmq");
const options = { connection: { url }, prefix };
const [queue, children, flows] = [new Queue("mq", options), new Queue("children", options), new FlowProducer(options)];
await queue.add("job", { number: -1 });
await queue.addBulk(jobs);
stored.bullmq = await queue.getWaitingCount();
for (let round = 0; round < 2; round++) {
  await flows.add({ name: "parent", queueName: "mq", children: jobs.map((job) => ({ ...job, queueName: "children" })) });
}
stored.children = await children.getWaitingCount();
await Promise.all([queue.close(), children.close(), flows.close()]);
console.log(JSON.stringify(stored));
