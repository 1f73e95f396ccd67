// Loads all that the page shows. Only the status is essential; the rest may be denied or unavailable.

import { api } from "../../lib/api.js";
import { driveName, hasFailed, isRebuilding } from "../../lib/health.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";

const DETAIL_SECONDS = 5; // how long the status waits for the rest
const MOST_EVENTS = 500;

/**
 * Resolves to the `status`, the `drives` including all spares, and the plan for `growth` or
 * null. Each drive has its `vitals` or null, and its recent `errors`, the newest first, or null.
 */
export async function loadSnapshot(signal) {
  const timeout = AbortSignal.any([signal, AbortSignal.timeout(DETAIL_SECONDS * 1000)]);
  const optional = (action, path, query) =>
    may(action) ? api.get(path, query, { signal: timeout }).catch(() => null) : null;
  const [status, listed, vitals, feed] = await Promise.all([
    loadStatus(),
    optional("admin:ListDrives", "/drives"),
    optional("admin:GetDriveVitals", "/drives/vitals"),
    optional("admin:ReadFeed", "/feed", { kinds: "log", level: "warning", limit: MOST_EVENTS }),
  ]);
  const known = new Set(status.drives.map((drive) => drive.drive));
  const all = [
    ...status.drives,
    ...(listed ?? []).filter((drive) => !known.has(drive.drive) && drive.set === null),
  ];
  const hasSpares = all.some((drive) => drive.state === "free");
  return {
    status,
    drives: all.map((drive) => ({
      ...drive,
      vitals: vitals?.drives.find((one) => one.drive === drive.drive) ?? null,
      errors: feed?.records.filter((record) => concerns(record, drive)).toReversed() ?? null,
    })),
    growth: hasSpares ? await optional("admin:PlanLayout", "/layout/plan") : null,
  };
}

/** Returns which fraction of a drive's space is used, or null if that is unknown. */
export function usedFraction(drive) {
  return drive.total_bytes && !hasFailed(drive) ? drive.used_bytes / drive.total_bytes : null;
}

/** Returns whether a drive in service still has to receive data. */
export function isUnderRepair(drive) {
  return (
    isRebuilding(drive) ||
    drive.state === "coming" ||
    (drive.set !== null && drive.missing_shards > 0)
  );
}

/** Returns the name of a drive with that of its node. */
export function fullName(drive) {
  return `${driveName(drive)} of node ${drive.node_name}`;
}

function concerns({ node_name: node, fields }, drive) {
  return fields.drive === drive.drive || (node === drive.node_name && fields.path === drive.path);
}
