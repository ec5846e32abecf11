// Retried, dependent and delayed jobs of BullMQ, at the URL in the argument.
// Prints "done" only if every assertion passes.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const { FlowProducer, Queue, QueueEvents, Worker } = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/bullmq`);
const connection = { url: process.argv[2], maxRetriesPerRequest: null };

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
console.log("done");
