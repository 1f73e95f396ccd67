// The pages of the console. The first one that the caller may see is the start page.
//
// A route with an `icon` is listed in the navigation; any other names the path that it is `under`.
// `action` is the permission that the page needs, if any. `load` imports a module that exports
// `render({params, query, signal})`, which resolves to the page's elements. The signal aborts when
// the user leaves the page.

import { may } from "../lib/session.js";

export const ROUTES = [
  {
    path: "/overview",
    title: "Overview",
    icon: "overview",
    action: "admin:GetClusterStatus",
    load: () => import("./overview/page.js"),
  },
  {
    path: "/nodes",
    title: "Nodes and drives",
    icon: "nodes",
    action: "admin:GetClusterStatus",
    load: () => import("./nodes/page.js"),
  },
  { path: "/buckets", title: "Buckets", icon: "bucket", load: () => import("./buckets/page.js") },
  {
    path: "/buckets/:bucket/:tab",
    title: "Bucket",
    under: "/buckets",
    load: () => import("./buckets/bucket.js"),
  },
  {
    path: "/objects/:bucket",
    title: "Objects",
    under: "/buckets",
    load: () => import("./objects/page.js"),
  },
  { path: "/access", title: "Access", icon: "key", load: () => import("./access/page.js") },
  {
    path: "/access/:tab",
    title: "Access",
    under: "/access",
    load: () => import("./access/page.js"),
  },
  {
    path: "/targets",
    title: "Event targets",
    icon: "link",
    action: "admin:ListTargets",
    load: () => import("./targets/page.js"),
  },
  {
    path: "/targets/:target",
    title: "Dead letters",
    under: "/targets",
    action: "admin:ListDeadLetters",
    load: () => import("./targets/page.js"),
  },
  {
    path: "/remotes",
    title: "Remotes and tiers",
    icon: "globe",
    action: "admin:ListRemotes",
    load: () => import("./remotes/page.js"),
  },
  {
    path: "/logs",
    title: "Logs",
    icon: "logs",
    action: "admin:GetFeed",
    load: () => import("./logs/page.js"),
  },
  {
    path: "/settings",
    title: "Settings",
    icon: "settings",
    action: "admin:GetSettings",
    load: () => import("./settings/page.js"),
  },
];

/** Returns the routes that the caller may open. */
export function allowedRoutes() {
  return ROUTES.filter((route) => !route.action || may(route.action));
}
