/** The pages in the order of their number keys, and the letter that follows `g`. */
export const PAGES = [
  { path: "/", name: "Dashboard", letter: "d" },
  { path: "/cores", name: "Cores", letter: "o" },
  { path: "/keys", name: "Keys", letter: "k" },
  { path: "/cluster", name: "Cluster", letter: "c" },
  { path: "/test", name: "Test", letter: "t" },
  { path: "/clients", name: "Clients", letter: "l" },
  { path: "/slow-log", name: "Slow log", letter: "s" },
  { path: "/configuration", name: "Configuration", letter: "f" },
  { path: "/sizes", name: "Sizes", letter: "z" },
] as const;
