// `counting.mjs LIBRARY URL KEY`: increments a key until its input ends, and then prints what it has seen.
import { createRequire } from "node:module";

const require = createRequire(import.meta.url);
const [library, url, key] = process.argv.slice(2);
const seen = { acknowledged: 0, errors: [], stall_s: 0 };
const record = (error) => seen.errors.push(String(error));
let client;
if (library === "ioredis") {
  const Redis = require(`${process.env.NODE_MODULES}/ioredis`);
  client = new Redis(url, { maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false }).on("error", record);
} else {
  client = await require(`${process.env.NODE_MODULES}/redis`).createClient({ url }).on("error", record).connect();
}
await client.ping();
console.log("ready");

let isDone = false;
process.stdin.on("end", () => (isDone = true)).resume();
async function work() {
  while (!isDone) {
    const began = performance.now();
    await client.incr(key).then(() => seen.acknowledged++, record);
    seen.stall_s = Math.max(seen.stall_s, (performance.now() - began) / 1000);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}
await Promise.all([work(), work(), work(), work()]);
console.log(JSON.stringify(seen));
process.exit(0);
