// Writes and reads keys for ever, and prints "clean" after each pass without an error.
import assert from "node:assert/strict";

const KEYS = 300;
// A replica may be behind.
const READS_MAX = process.env.READS_REPLICAS ? 20_000 : 1;

export async function work(name, client) {
  for (let number = 0; ; ) {
    let errors = 0;
    for (let i = 0; i < KEYS; i++) {
      number += 1;
      let found;
      try {
        await client.set(`${name}:${i}`, String(number));
        for (let reads = 0; reads < READS_MAX && found !== String(number); reads++) {
          found = await client.get(`${name}:${i}`);
        }
      } catch (error) {
        errors += 1;
        console.log(`${error.name}: ${error.message}`);
        await new Promise((resolve) => setTimeout(resolve, 50));
        continue;
      }
      assert.equal(found, String(number));
    }
    if (errors === 0) console.log("clean");
  }
}
