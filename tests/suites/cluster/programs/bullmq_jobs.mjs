// A BullMQ producer or worker: see ../job_queues.py.
import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";

const { Queue, Worker } = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/bullmq`);
const [role, url, count] = process.argv.slice(2);
const connection = { url };

if (role === "work") {
  const record = async (job) => appendFileSync(process.env.JOBS_LOG, `${job.data.number}\n`);
  new Worker("jobs", record, { connection, concurrency: 4 }).on("error", console.error);
} else {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; number < Number(count); number++) await queue.add("record", { number });
  await queue.close();
}
