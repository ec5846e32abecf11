// `restarted.mjs LIBRARY CELLS`: the Node.js cells of `restart_table.py`, which describes the input and output.
import dns from "node:dns";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const library = process.argv[2];
const isIoredis = library === "ioredis";
const redis = createRequire(import.meta.url)(`${process.env.NODE_MODULES}/${isIoredis ? "ioredis" : "redis"}`);
const HOSTS = JSON.parse(process.env.HOSTS);
const WAIT_MAX_MS = process.env.WAIT_MAX_S * 1000;
const PAUSE_MS = 40;

const addressesOf = (host) => (HOSTS[host] ?? [host]).map((address) => ({ address, family: 4 }));
dns.lookup = (host, options, done) => {
  const found = addressesOf(host);
  setImmediate(done, null, options.all ? found : found[0].address, 4);
};
dns.promises.lookup = async (host) => addressesOf(host)[0];

/** A client with its library's default options. */
class Cell {
  errors = [];
  faults = new Set();
  options = {};

  async open(name, url) {
    this.name = name;
    this.client = isIoredis ? new redis(url) : redis.createClient({ url, ...this.options });
    // Both report each closed connection here, even if no command fails.
    this.client.on("error", () => {});
    if (!isIoredis) await this.client.connect();
    await this.start?.();
    return this;
  }

  prepare() {
    return this.client.ping();
  }

  async works(token) {
    return (await this.client.get("token")) === token;
  }

  attempt(action) {
    return action().catch((error) => void this.errors.push(String(error)));
  }

  async repeat(action) {
    for (;;) {
      await this.attempt(action);
      await sleep(PAUSE_MS);
    }
  }

  async persist(action) {
    const deadline = Date.now() + WAIT_MAX_MS;
    const timeout = sleep(WAIT_MAX_MS);
    while (!(await Promise.race([this.attempt(action), timeout]))) {
      if (Date.now() >= deadline) return this.faults.add("cut off");
      await sleep(100);
    }
  }
}

class Busy extends Cell {
  start() {
    const increment = () => this.client.incr(this.name);
    this.repeat(increment);
    this.repeat(increment);
  }
}

class Subscribed extends Cell {
  start() {
    if (!isIoredis) return this.client.subscribe("news", (text) => (this.received = text));
    return this.client.on("message", (_, text) => (this.received = text)).subscribe("news");
  }

  async works(token) {
    return this.received === token;
  }
}

class Blocked extends Cell {
  start() {
    this.repeat(async () => {
      const job = await (isIoredis ? this.client.blpop(this.name, 0) : this.client.blPop(this.name, 0));
      if (job) this.received = job.element ?? job[1];
      else this.faults.add("nil");
    });
  }

  async prepare() {
    return true;
  }

  async works(token) {
    return this.received === token;
  }
}

class Watching extends Cell {
  async prepare() {
    await this.client.unwatch();
    return (this.isWatching = await this.client.watch("token"));
  }

  async works(token) {
    if (!(await super.works(token))) return false;
    if (this.isWatching) {
      this.isWatching = false;
      // node-redis throws where ioredis returns null.
      const commit = this.client.multi().set(this.name, "1").exec();
      if (await commit.catch(() => null)) this.faults.add("lost watch");
    }
    return true;
  }
}

class Reselected extends Cell {
  start() {
    return this.client.select(3);
  }

  async works() {
    const info = await (isIoredis ? this.client.client("INFO") : this.client.sendCommand(["CLIENT", "INFO"]));
    if (!String(info).includes(" db=3 ")) this.faults.add("lost database");
    return true;
  }
}

/** ioredis has no cache of its own, so an application turns tracking on for each connection. */
class Tracking extends Cell {
  options = { clientSideCache: {} };

  start() {
    if (isIoredis) this.client.on("ready", () => this.attempt(() => this.client.client("TRACKING", "ON")));
  }

  prepare() {
    return this.client.get("token");
  }

  async works(token) {
    return (await super.works(token)) && (!isIoredis || (await this.client.client("GETREDIR")) === 0);
  }
}

const kinds = {
  busy: Busy,
  idle: Cell,
  subscribed: Subscribed,
  blocked: Blocked,
  watching: Watching,
  reselected: Reselected,
  tracking: Tracking,
};
const cells = {};
for (const [name, behaviour, url] of JSON.parse(process.argv[3])) {
  cells[name] = await new kinds[behaviour]().open(name, url);
}

for await (const line of createInterface({ input: process.stdin })) {
  const [names, token] = JSON.parse(line);
  const reports = names.map(async (name) => {
    const cell = cells[name];
    await cell.persist(() => (token ? cell.works(token) : cell.prepare()));
    return [name, { errors: cell.errors, faults: [...cell.faults] }];
  });
  console.log(JSON.stringify(Object.fromEntries(await Promise.all(reports))));
}
process.exit(0);
