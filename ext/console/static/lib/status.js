// Loads the status of the cluster, which the navigation and the pages poll independently.

import { api } from "./api.js";

/** Dispatches "status" with each new status as its `detail`, whoever has asked for it. */
export const statusEvents = new EventTarget();

let running = null;

/** Resolves to the response of `GET /cluster/status`. Concurrent calls share one request. */
export function loadStatus() {
  running ??= api
    .get("/cluster/status")
    .then((status) => {
      statusEvents.dispatchEvent(new CustomEvent("status", { detail: status }));
      return status;
    })
    .finally(() => (running = null));
  return running;
}
