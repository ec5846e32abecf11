import { expect, test } from "vitest";
import type { Addresses, Topology } from "./api";
import { examples, joinCommand } from "./examples";

const plain: Addresses = { port: 7000, tls: false, needsCertificate: false, memcachedPort: 0 };
const snippets = (node: Partial<Addresses>, page = "http://cache.example:8080") =>
  examples({ ...plain, ...node }, new URL(page)).map(({ code }) => code);

test("examples use the page's host unless the node announces one", () => {
  expect(snippets({}).join()).toContain('"redis://cache.example:7000"');
  expect(snippets({ host: "other.example" }).join()).toContain('"redis://other.example:7000"');
  expect(snippets({}, "http://[::1]:8080").join()).toMatch(/-h ::1 .*"redis:\/\/\[::1\]:7000"/s);
});

test("examples authenticate only when the node requires it", () => {
  for (const code of snippets({ user: "default", memcachedPort: 1 })) expect(code).toContain("PASSWORD");
  expect(snippets({ memcachedPort: 1 }).join()).not.toContain("PASSWORD");
  expect(snippets({ user: "a@b", tls: true }).join()).toContain("rediss://a%40b:PASSWORD@");
});

test("disabled ports get no example", () => {
  expect(snippets({ port: 0 })).toHaveLength(1);
  expect(snippets({ port: 0, unixSocket: "/run/a b" })[0]).toBe("redis-cli -s '/run/a b' SET greeting hello");
});

test("a new node joins through this one, with a secret only if the cluster has one", () => {
  const cluster = (hasSecret: boolean, ...addresses: string[]) =>
    ({
      hasSecret,
      thisNode: "1",
      nodes: addresses.map((peerAddress, i) => ({ name: String(i), peerAddress })),
    }) as Topology;
  expect(joinCommand(cluster(false, "127.0.0.2:7946", "127.0.0.1:7947"), false)).toBe(
    "velodrome --bind 127.0.0.3 --join 127.0.0.1:7947",
  );
  expect(joinCommand(cluster(true, "a:7946", "b:7946"), true)).toBe(
    "velodrome --bind 0.0.0.0 --requirepass PASSWORD --cluster-secret-file SECRET_FILE --join b:7946",
  );
});
