import { createRootRoute, createRoute, createRouter, lazyRouteComponent } from "@tanstack/react-router";
import { errorMessage } from "./http";
import { Overview } from "./pages/Overview";
import { Shell } from "./shell/Shell";
import { searchOf, type View } from "./view";

const root = createRootRoute({
  component: Shell,
  validateSearch: (search: Record<string, unknown>) => search as View,
  notFoundComponent: () => <p className="dim">Page not found.</p>,
});

const page = <Path extends string>(path: Path, load: () => Promise<{ default: () => React.ReactNode }>) =>
  createRoute({ getParentRoute: () => root, path, component: lazyRouteComponent(load) });

const tree = root.addChildren([
  createRoute({ getParentRoute: () => root, path: "/", component: Overview }),
  page("/cores", () => import("./pages/Shards")),
  page("/keys", () => import("./pages/Keys")),
  page("/cluster", () => import("./pages/Cluster")),
  page("/test", () => import("./pages/Console")),
  page("/clients", () => import("./pages/Clients")),
  page("/slow-log", () => import("./pages/SlowLog")),
  page("/configuration", () => import("./pages/Configuration")),
  page("/queues", () => import("./pages/Queues")),
  page("/sizes", () => import("./pages/Sizing")),
]);

export const router = createRouter({
  routeTree: tree,
  basepath: "/ui",
  defaultPreload: "intent",
  defaultErrorComponent: ({ error }) => (
    <p className="bad">
      This page failed to render: {errorMessage(error)}. Other pages still work; reload to try again.
    </p>
  ),
  // Keep parameters as strings: the router's default parser would turn the key 1e3 into 1000.
  parseSearch: (text) => Object.fromEntries(new URLSearchParams(text)),
  stringifySearch: searchOf,
});

declare module "@tanstack/react-router" {
  interface Register {
    router: typeof router;
  }
}
