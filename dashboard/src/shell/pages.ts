/** The pages in number-key order, each with its `g` shortcut letter. */
export const PAGES = [
  { path: "/", name: "Overview", letter: "d" },
  { path: "/cores", name: "Shards", letter: "o" },
  { path: "/keys", name: "Keys", letter: "k" },
  { path: "/cluster", name: "Cluster", letter: "c" },
  { path: "/test", name: "Console", letter: "t" },
  { path: "/clients", name: "Clients", letter: "l" },
  { path: "/slow-log", name: "Slow log", letter: "s" },
  { path: "/configuration", name: "Configuration", letter: "f" },
  { path: "/sizes", name: "Sizing", letter: "z" },
  { path: "/queues", name: "Queues", letter: "q" },
] as const;

/** The number key of the page at this index: 0 follows 9, as on a keyboard. */
export const digitOf = (index: number) => String((index + 1) % 10);
