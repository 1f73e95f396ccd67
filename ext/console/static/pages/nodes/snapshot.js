// Loads all that the page shows. Only the status is essential; the rest may be denied or unavailable.

import { api } from "../../lib/api.js";
import { compareNames } from "../../lib/format.js";
import { hasFailed, isRebuilding } from "../../lib/health.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";

const DETAIL_SECONDS = 5; // how long the status waits for the rest
const MOST_EVENTS = 500;
const LONGEST_NAME = 16; // characters that fit on a tile

/**
 * Resolves to the `status`, and the `drives` including the unused ones.
 * Each drive also has a short `name`, its `vitals`, and its recent `errors`, the newest first. The
 * last two are null if they are unknown. Unless its node `answers`, its `path` is the last known one.
 */
export async function loadSnapshot(signal) {
  const timeout = AbortSignal.any([signal, AbortSignal.timeout(DETAIL_SECONDS * 1000)]);
  const optional = (action, path, query) =>
    may(action) ? api.get(path, query, { signal: timeout }).catch(() => null) : null;
  const [status, listed, vitals, feed] = await Promise.all([
    loadStatus(),
    optional("admin:ListDrives", "/drives"),
    optional("admin:GetDriveVitals", "/drives/vitals"),
    optional("admin:GetFeed", "/feed", { kinds: "log", level: "warning", limit: MOST_EVENTS }),
  ]);
  const known = new Set(status.drives.map((drive) => drive.drive));
  const all = [
    ...status.drives,
    ...(listed ?? []).filter((drive) => !known.has(drive.drive) && drive.set === null),
  ].map((drive) => ({
    ...drive,
    path: drive.last_path || drive.path,
    answers: drive.path.includes("/"),
  }));
  all.sort((a, b) => compareNames(a.node_name, b.node_name) || compareNames(a.path, b.path));
  return {
    status,
    drives: all.map((drive) => ({
      ...drive,
      name: shortName(drive, all),
      vitals: vitals?.drives.find((one) => one.drive === drive.drive) ?? null,
      errors: feed?.records.filter((record) => concerns(record, drive)).toReversed() ?? null,
    })),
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
  return `${drive.name} of node ${drive.node_name}`;
}

// A long path is cut down to what distinguishes it from those of the node's other drives.
function shortName({ drive, node, path }, drives) {
  if (!path.includes("/")) return `Drive ${drive.slice(0, 8)}`; // its path was never reported
  if (path.length <= LONGEST_NAME) return path;
  const others = drives
    .filter((one) => one.node === node && one.path.includes("/"))
    .map((one) => one.path.split("/"));
  const parts = path.split("/");
  const first = parts.findIndex((part, index) => others.some((other) => other[index] !== part));
  return `…/${parts.slice(first).join("/")}`;
}

// A new disk has the path of the one that it has replaced, so the id decides if an event has one.
function concerns({ node_name: node, fields }, drive) {
  if (fields.drive) return fields.drive === drive.drive;
  return node === drive.node_name && fields.path === drive.path;
}
