import { createRootRoute, createRoute, createRouter, lazyRouteComponent } from "@tanstack/react-router";
import { problemText } from "./http";
import { Dashboard } from "./pages/Dashboard";
import { Shell } from "./shell/Shell";
import { searchOf, type View } from "./view";

const root = createRootRoute({
  component: Shell,
  validateSearch: (search: Record<string, unknown>) => search as View,
  notFoundComponent: () => <p className="dim">There is no such page.</p>,
});

const page = <Path extends string>(path: Path, load: () => Promise<{ default: () => React.ReactNode }>) =>
  createRoute({ getParentRoute: () => root, path, component: lazyRouteComponent(load) });

const tree = root.addChildren([
  createRoute({ getParentRoute: () => root, path: "/", component: Dashboard }),
  page("/cores", () => import("./pages/Cores")),
  page("/keys", () => import("./pages/Keys")),
  page("/cluster", () => import("./pages/Cluster")),
  page("/test", () => import("./pages/Test")),
  page("/clients", () => import("./pages/Clients")),
  page("/slow-log", () => import("./pages/SlowLog")),
  page("/configuration", () => import("./pages/Configuration")),
  page("/sizes", () => import("./pages/Sizes")),
]);

export const router = createRouter({
  routeTree: tree,
  basepath: "/ui",
  defaultPreload: "intent",
  defaultErrorComponent: ({ error }) => (
    <p className="bad">
      This page has failed: {problemText(error)}. The others still work; reload to try again.
    </p>
  ),
  // Plain strings both ways: the router's own parser would turn the key 1e3 into 1000.
  parseSearch: (text) => Object.fromEntries(new URLSearchParams(text)),
  stringifySearch: searchOf,
});

declare module "@tanstack/react-router" {
  interface Register {
    router: typeof router;
  }
}
