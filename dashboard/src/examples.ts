// Snippets to copy: for each common client one that connects to this node and sets a key, and one that adds a node.
import type { Addresses, Topology } from "./api";

export type Example = { client: string; code: string };
type Page = Pick<URL, "hostname" | "origin">;

export const PASSWORD = "PASSWORD";

const quoted = JSON.stringify;
const shellQuote = (text: string) =>
  /^[\w@:./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
const joinArgs = (...parts: (string | false | null | undefined)[]) => parts.filter(Boolean).join(" ");

/** The announced host, or else the host that the browser used to reach the node. */
const hostOf = (node: Addresses, page: Page) => (node.host ?? page.hostname).replace(/^\[|\]$/g, "");
const addressOf = (host: string, port: number) => `${host.includes(":") ? `[${host}]` : host}:${port}`;

export function redisCli(node: Addresses, page: Page): string {
  const { port, tls, user } = node;
  return joinArgs(
    "redis-cli",
    port ? `-h ${hostOf(node, page)} -p ${port}` : `-s ${shellQuote(node.unixSocket ?? "")}`,
    tls && "--tls",
    tls && node.needsCertificate && "--cert client.crt --key client.key",
    user && user !== "default" && `--user ${shellQuote(user)}`,
    user && `--pass ${PASSWORD}`,
  );
}

/** Snippets for the protocols that are enabled on the node. */
export function examples(node: Addresses, page: Page): Example[] {
  const { port, user, memcachedPort } = node;
  const host = hostOf(node, page);
  const token = user === "default" ? PASSWORD : `${user}:${PASSWORD}`;
  const curl = joinArgs(
    `curl -X PUT ${shellQuote(`${page.origin}/cache/greeting`)}`,
    user && `-H ${shellQuote(`Authorization: Bearer ${token}`)}`,
    `-H 'Content-Type: application/json' -d '{"value": "hello"}'`,
  );
  // Only the binary protocol supports SASL authentication.
  const memcached = `import bmemcached
cache = bmemcached.Client(${quoted(addressOf(host, memcachedPort))}${user ? `, ${quoted(user)}, "${PASSWORD}"` : ""})
cache.set("greeting", "hello")`;
  return Object.entries({
    "redis-cli": port || node.unixSocket ? `${redisCli(node, page)} SET greeting hello` : "",
    "HTTP: curl": curl,
    ...(port ? libraries(node, host) : {}),
    "memcached: python-binary-memcached": memcachedPort ? memcached : "",
  }).flatMap(([client, code]) => (code ? { client, code } : []));
}

function libraries({ port, tls, user }: Addresses, host: string): Record<string, string> {
  const credentials = user ? `${encodeURIComponent(user)}:${PASSWORD}@` : "";
  const address = addressOf(host, port);
  const url = quoted(`${tls ? "rediss" : "redis"}://${credentials}${address}`);
  const options = [address, tls && "ssl=true", user && `user=${user},password=${PASSWORD}`].filter(Boolean);
  return {
    "Python: redis-py": `import redis
cache = redis.from_url(${url})
cache.set("greeting", "hello")`,
    "Node.js: node-redis": `import { createClient } from "redis";
const cache = await createClient({ url: ${url} }).connect();
await cache.set("greeting", "hello");`,
    "Node.js: ioredis": `import Redis from "ioredis";
const cache = new Redis(${url});
await cache.set("greeting", "hello");`,
    "Go: go-redis": `options, _ := redis.ParseURL(${url})
cache := redis.NewClient(options)
cache.Set(ctx, "greeting", "hello", 0)`,
    "Java: Jedis": `var cache = new Jedis(URI.create(${url}));
cache.set("greeting", "hello");`,
    ".NET: StackExchange.Redis": `var cache = ConnectionMultiplexer.Connect(${quoted(options.join())});
cache.GetDatabase().StringSet("greeting", "hello");`,
    "PHP: Predis": `$cache = new Predis\\Client(${url});
$cache->set("greeting", "hello");`,
    "Ruby: redis-rb": `cache = Redis.new(url: ${url})
cache.set("greeting", "hello")`,
    "Rust: redis-rs": `let mut cache = redis::Client::open(${url})?.get_connection()?;
redis::cmd("SET").arg("greeting").arg("hello").exec(&mut cache)?;`,
  };
}

/** The command that adds a node. It joins through the node that serves the page, which is known to be running. */
export function joinCommand({ nodes, thisNode, hasSecret }: Topology, needsPassword: boolean): string {
  const seed = nodes.find(({ name }) => name === thisNode)?.peerAddress ?? "";
  const isLoopback = /^(127\.|\[::1\])/.test(seed);
  // On one host, an address of its own lets the new node use the default ports.
  const loopbacks = Array.from({ length: nodes.length + 1 }, (_, i) => `127.0.0.${i + 2}`);
  const unused = loopbacks.find(
    (host) => !nodes.some(({ peerAddress }) => peerAddress.startsWith(`${host}:`)),
  );
  return joinArgs(
    `velodrome --bind ${isLoopback ? unused : "0.0.0.0"}`,
    needsPassword ? `--requirepass ${PASSWORD}` : !isLoopback && "--insecure",
    hasSecret && "--cluster-secret-file SECRET_FILE",
    `--join ${shellQuote(seed)}`,
  );
}
