// Interprets the response of `GET /cluster/status`. docs/how-to/troubleshooting.md lists the states.

import { formatCount, plural } from "./format.js";

const FAILED_STATES = ["hung", "faulty", "missing", "exhausted", "wrong", "lost"];
const OTHER_STATES = {
  active: { tone: "ok", label: "Healthy" },
  rebuilding: { tone: "info", label: "Rebuilding" },
  readonly: { tone: "warning", label: "Full" },
  out_of_space: { tone: "warning", label: "Out of space" },
  moving: { tone: "info", label: "Moving its index" },
  free: { tone: "neutral", label: "Unused" },
  coming: { tone: "info", label: "Taking over" },
  leaving: { tone: "info", label: "Handing over" },
};

/** Returns whether a drive is out of service. */
export function hasFailed(drive) {
  return FAILED_STATES.includes(drive.state);
}

/** Returns whether a new drive has a position, but not yet all the data that belongs there. */
export function isRebuilding(drive) {
  return drive.set !== null && !hasFailed(drive) && !(drive.votes && drive.is_complete);
}

/** Returns the `tone` and the `label` of a drive's state. `nodes` are those of the status. */
export function driveState(drive, nodes) {
  if (hasFailed(drive)) {
    const isCutOff = drive.state !== "lost" && !isNodeUp(drive, nodes);
    const label = isCutOff ? "Unreachable" : drive.state[0].toUpperCase() + drive.state.slice(1);
    return { tone: "danger", label };
  }
  // This state hides that a replaced drive has failed, but such a drive reports no usage.
  if (drive.state === "leaving" && drive.used_bytes === null) {
    return { tone: "warning", label: "No answer" };
  }
  if (drive.is_retiring) return { tone: "info", label: "Retiring" };
  if (drive.lost_ranges) return { tone: "warning", label: "Damaged" };
  if (drive.disk_errors?.is_growing) return { tone: "warning", label: "Failing" };
  if (drive.index?.disk_errors?.is_growing) return { tone: "warning", label: "Index disk failing" };
  if (drive.state === "active" && isRebuilding(drive)) return OTHER_STATES.rebuilding;
  if (drive.state === "active" && drive.missing_shards) return { tone: "info", label: "Repairing" };
  return OTHER_STATES[drive.state];
}

/** Returns the `tone` and the `label` of a node's state. */
export function nodeState(node) {
  if (node.is_revoked) return { tone: "warning", label: "Revoked" };
  if (node.is_excluded) return { tone: "neutral", label: "Excluded" };
  if (!node.is_up) return { tone: "danger", label: "Down" };
  if (node.in_maintenance) return { tone: "warning", label: "Maintenance" };
  return node.is_retiring ? { tone: "info", label: "Retiring" } : { tone: "ok", label: "Up" };
}

/** Returns the drives that have failed although their nodes are up, and so may need replacing. */
export function failedDrives(status, drives = status.drives) {
  const hasFailedAlone = (drive) => hasFailed(drive) && isNodeUp(drive, status.nodes);
  return drives.filter((drive) => drive.set !== null && hasFailedAlone(drive));
}

/** Returns how many copies on tiers are known to be missing or corrupt. */
export function lostCopies({ tiers }) {
  return (tiers ?? []).reduce((count, tier) => count + tier.lost, 0);
}

/** Returns the health of the cluster as a `tone`, a short `label`, and one `sentence`. */
export function verdict(status) {
  const faults = describeFaults(status);
  const health = outageVerdict(status, faults) ?? serviceVerdict(status, faults);
  if (status.uploads_waiting) {
    const uploads = plural(status.uploads_waiting, "upload");
    health.sentence += ` The store is at its capacity, with ${uploads} in the queue.`;
  }
  return health;
}

/**
 * Returns the `total` and the `free` space for objects in bytes, after erasure coding, and the
 * fraction of the drives that is `used`. Returns null if too few drives of some set answer.
 */
export function capacity({ sets, drives }) {
  if (sets.some((set) => !set.total_bytes || !(set.can_write || set.is_full))) return null;
  const placed = drives.filter((drive) => drive.set !== null && drive.total_bytes);
  const sum = (rows, name) => rows.reduce((bytes, row) => bytes + row[name], 0);
  return {
    total: sum(sets, "total_bytes"),
    free: sum(sets, "free_bytes"),
    used: sum(placed, "used_bytes") / sum(placed, "total_bytes"),
  };
}

/** Returns why the fault tolerance is unknown, as a phrase that can follow "waiting for". */
export function pendingWork(status) {
  return status.waits_for || "all drives to answer and to catch up";
}

function isNodeUp(drive, nodes) {
  return nodes.find((node) => node.node === drive.node)?.is_up ?? false;
}

function describeFaults(status) {
  const down = status.nodes.filter((node) => !node.is_up && !node.is_excluded);
  const failed = failedDrives(status).length;
  const holdsData = (node) => status.drives.some((d) => d.node === node.node && d.set !== null);
  const revoked = status.nodes.filter((node) => node.is_revoked && holdsData(node));
  const faults = [
    ...revoked.map((node) => `node ${node.name} was revoked`),
    down.length === 1 && `node ${down[0].name} is down`,
    down.length > 1 && `${down.length} of ${status.nodes.length} nodes are down`,
    failed > 0 && `${plural(failed, "drive has", "drives have")} failed`,
  ];
  return faults.filter(Boolean).join(" and ");
}

function outageVerdict(status, faults) {
  const outage = (label, effect) =>
    judge("danger", label, faults ? `${faults}, so ${effect}` : effect);
  const refusing = status.sets.filter((set) => !set.can_write);
  const { objects, may_be_more: mayBeMore } = status.unreadable;
  if (status.tolerates.read_drives === -1) {
    if (!refusing.length) return outage("Data unreadable", "some objects cannot be read");
    return outage(
      status.has_quorum ? "Unavailable" : "No quorum",
      "objects can be neither read nor written",
    );
  }
  if (objects > 0) {
    return outage(
      "Data unreadable",
      `${mayBeMore ? "at least " : ""}${plural(objects, "object")} cannot be read`,
    );
  }
  if (lostCopies(status)) {
    const copies = plural(lostCopies(status), "copy on a tier is", "copies on tiers are");
    return judge("danger", "Data lost", `${copies} missing or corrupt`);
  }
  if (!status.has_quorum) {
    return outage(
      "No quorum",
      "the cluster has lost its quorum and refuses writes, and some reads can fail",
    );
  }
  if (refusing.some((set) => !set.is_full))
    return outage("Writes fail", "objects cannot be written");
  if (refusing.length === status.sets.length) {
    return judge("danger", "Full", "the store is out of space, and refuses new objects");
  }
  return status.ready
    ? null
    : judge("warning", "Not ready", `this node is not ready: ${status.reason}`);
}

function serviceVerdict(status, faults) {
  const spare = status.tolerates.drives;
  const resting = status.nodes.find((node) => node.in_maintenance);
  const rebuilding = status.drives.filter(isRebuilding).length;
  const works = "the store still serves reads and writes";
  if (faults && spare === 0) {
    return judge("warning", "At risk", `${faults}; ${works}, but cannot afford another loss`);
  }
  if (faults) return judge("warning", "Degraded", `${faults}, but ${works}`);
  if (status.drives.some((drive) => ["readonly", "out_of_space"].includes(drive.state))) {
    return judge("warning", "Low on space", `some drives are full, but ${works}`);
  }
  if (rebuilding) {
    return judge(
      "info",
      "Rebuilding",
      `${plural(rebuilding, "drive is", "drives are")} being rebuilt, and ${works}`,
    );
  }
  if (status.drives.some((drive) => drive.lost_ranges)) {
    const tone = status.has_parity ? "warning" : "danger";
    return judge(tone, "Damaged", "a drive has lost the metadata of some keys to a bad sector");
  }
  if (resting)
    return judge(
      "info",
      "Maintenance",
      `node ${resting.name} is in maintenance, and can be stopped`,
    );
  if (status.slow_drives) {
    const drives = plural(status.slow_drives, "drive is", "drives are");
    return judge(
      "warning",
      "Slow drive",
      `${drives} far slower than the others, so new objects have less redundancy`,
    );
  }
  if (status.missing_shards) {
    return judge(
      "info",
      "Repairing",
      `all drives work, and ${plural(status.missing_shards, "shard waits", "shards wait")} for repair`,
    );
  }
  if (status.drives.length === 1)
    return judge(
      "info",
      "One drive",
      "the store works, and its objects are as safe as its one drive",
    );
  if (!status.has_parity)
    return judge(
      "warning",
      "No redundancy",
      "all drives work, but the store has no parity, so the loss of any of them loses data",
    );
  if (spare === 0)
    return judge(
      "warning",
      "No redundancy",
      "all drives work, but the store cannot afford to lose any",
    );
  if (spare === null)
    return judge("info", "Checking", `all drives work; waiting for ${pendingWork(status)}`);
  const { disks } = status.tolerates;
  if (disks === 0) {
    const directories = plural(spare, "directory", "directories");
    return judge(
      "info",
      "Shared disk",
      `all drives work, and the store can lose ${directories}, but not a disk that they share`,
    );
  }
  if (disks < spare)
    return judge(
      "ok",
      "Healthy",
      `all drives work, but some share a disk, so the store can lose only ${plural(disks, "disk")}`,
    );
  const margin = spare === 1 ? "any one of them" : `any ${formatCount(spare)} of them`;
  return judge("ok", "Healthy", `all drives work, and the store can lose ${margin}`);
}

function judge(tone, label, clause) {
  return { tone, label, sentence: `${clause[0].toUpperCase()}${clause.slice(1)}.` };
}
