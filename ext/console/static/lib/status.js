// Loads the status of the cluster, which the navigation and the pages poll independently.

import { api } from "./api.js";
import { compareNames } from "./format.js";

/** Dispatches "status" or "failure" with the outcome of each request as its `detail`. */
export const statusEvents = new EventTarget();

let running = null;

/** Resolves to the response of `GET /cluster/status`. Concurrent calls share one request. */
export function loadStatus() {
  running ??= api
    .get("/cluster/status")
    .then((status) => {
      status.nodes.sort((a, b) => compareNames(a.name, b.name));
      statusEvents.dispatchEvent(new CustomEvent("status", { detail: status }));
      return status;
    })
    .catch((error) => {
      statusEvents.dispatchEvent(new CustomEvent("failure", { detail: error }));
      throw error;
    })
    .finally(() => (running = null));
  return running;
}
