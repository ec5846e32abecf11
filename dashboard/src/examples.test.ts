import { expect, test } from "vitest";
import type { Addresses } from "./api";
import { examples } from "./examples";

const plain: Addresses = { port: 7000, tls: false, needsCertificate: false, memcachedPort: 0 };
const codes = (node: Partial<Addresses>, page = "http://cache.example:8080") =>
  examples({ ...plain, ...node }, new URL(page)).map(({ code }) => code);

test("clients are sent to the host of the page, unless the node announces one", () => {
  expect(codes({}).join()).toContain('"redis://cache.example:7000"');
  expect(codes({ host: "other.example" }).join()).toContain('"redis://other.example:7000"');
  expect(codes({}, "http://[::1]:8080").join()).toMatch(/-h ::1 .*"redis:\/\/\[::1\]:7000"/s);
});

test("every example logs in if it has to, and none otherwise", () => {
  for (const code of codes({ user: "default", memcachedPort: 1 })) expect(code).toContain("PASSWORD");
  expect(codes({ memcachedPort: 1 }).join()).not.toContain("PASSWORD");
  expect(codes({ user: "a@b", tls: true }).join()).toContain("rediss://a%40b:PASSWORD@");
});

test("ports that are turned off get no example", () => {
  expect(codes({ port: 0 })).toHaveLength(1);
  expect(codes({ port: 0, unixSocket: "/run/a b" })[0]).toBe("redis-cli -s '/run/a b' SET greeting hello");
});
