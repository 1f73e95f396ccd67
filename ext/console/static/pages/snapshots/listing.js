// Finds the snapshots of a bucket, and the snapshot that a name of S3 stands for.

import { api, ApiError } from "../../lib/api.js";
import { s3 } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { Shown, unlessMissing } from "../../lib/shown.js";

// As in cluster/objects/snapshots/names.py, which shortens the name of a bucket to this length or more.
const READABLE_NAME = /^(.+)-[0-9a-f]{8}-(?:0|[1-9]\d{0,9})-snapshot$/;
const SHORTEST_CUT = 33;

/** Resolves to the BucketSnapshots of a bucket, with the schedule for all buckets as `common`. */
export async function readSnapshots(bucket, signal) {
  const { buckets, schedule } = await api.get("/snapshots", { bucket }, { signal });
  return { ...buckets[0], common: schedule };
}

/** Resolves to the snapshots of a bucket, oldest first, or to null if the caller may not know them. */
export async function listSnapshotsIfAllowed(bucket) {
  return may("admin:ListSnapshots") ? (await readSnapshots(bucket)).snapshots : null;
}

/** Resolves to a comma and a `clause` that qualifies a loss, or to "" if the bucket has no snapshots. */
export async function snapshotException(bucket, clause) {
  const snapshots = await listSnapshotsIfAllowed(bucket).catch(() => null);
  return snapshots?.length === 0 ? "" : `, ${clause}`;
}

/** Returns whether a name has the form of those under which S3 shows snapshots. */
export function isSnapshotName(name) {
  return READABLE_NAME.test(name);
}

/**
 * Resolves to whether S3 shows a snapshot under such a name. A bucket may have got it before the form
 * was reserved, and only a snapshot refuses the request for its ACL with these words.
 */
export function isSnapshot(name, signal) {
  return s3("GET", { bucket: name, query: { acl: "" }, signal }).then(
    () => false,
    (error) => {
      if (error.status === 404)
        throw new ApiError(404, "This snapshot does not exist. It may have been removed.");
      if (error.status !== 403) throw error;
      return error.message.includes("is a snapshot");
    },
  );
}

/** Resolves to the SnapshotInfo for such a name, or to null if there is no such snapshot. */
export async function findSnapshot(readableName, signal) {
  const [, stem] = READABLE_NAME.exec(readableName);
  const bucket = stem.length < SHORTEST_CUT ? stem : "";
  const listing = await unlessMissing(api.get("/snapshots", { bucket }, { signal }));
  const snapshots = listing?.buckets.flatMap((one) => one.snapshots);
  return snapshots?.find((one) => one.readable_as === readableName) ?? null;
}

/** Returns the Shown of a snapshot, whose name may have been given to another since. */
export function shownSnapshot(snapshot) {
  const read = () => findSnapshot(snapshot.readable_as);
  return new Shown(`The snapshot ${snapshot.name} was removed`, snapshot, read);
}
