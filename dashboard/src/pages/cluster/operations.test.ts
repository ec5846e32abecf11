import { expect, test } from "vitest";
import type { Topology } from "../../api";
import { effectOf, type Operation } from "./operations";

function effect(operation: Operation, ...states: string[]): string {
  const nodes = states.map((state, i) => ({ name: `n${i}`, state }));
  const topology = { nodes, copies: { wanted: 3 } } as Topology;
  return effectOf(operation, topology.nodes[0], topology);
}

test.each(["leave", "forget"] as const)(
  "%s promises new replicas only if a node can take them",
  (operation) => {
    expect(effect(operation, "up", "up", "up")).toContain("only 2 of 3");
    expect(effect(operation, "up", "up", "up", "leaving")).toContain("only 2 of 3");
    expect(effect(operation, "up", "up", "up", "up")).toContain("Other nodes take over");
  },
);

test("a removal says that the node stops and is rejected", () => {
  expect(effect("leave", "up", "up", "up")).toMatch(/stops.*rejected.*cluster stay n0/);
});
