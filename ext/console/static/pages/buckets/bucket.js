// The tabs of a bucket other than its objects.

import { ApiError } from "../../lib/api.js";
import { snapshotsTab } from "../snapshots/tab.js";
import { eventsTab } from "./events.js";
import { bucketHeader } from "./header.js";
import { lifecycleTab } from "./lifecycle.js";
import { permissionsTab } from "./permissions.js";
import { replicationTab } from "./replication.js";
import { settingsTab } from "./settings.js";
import { usageTab } from "./usage.js";

const TABS = {
  snapshots: snapshotsTab,
  usage: usageTab,
  permissions: permissionsTab,
  lifecycle: lifecycleTab,
  events: eventsTab,
  replication: replicationTab,
  settings: settingsTab,
};

/** Renders the page. */
export function render({ params: { bucket, tab }, signal }) {
  if (!Object.hasOwn(TABS, tab)) throw new ApiError(404, "A bucket has no such tab.");
  return Promise.all([bucketHeader(bucket, tab, signal), TABS[tab](bucket, signal)]);
}
