// Searches all directories below a prefix. The node scans the keys, and returns only the matches.

import { api } from "../../lib/api.js";

/**
 * Resolves to a page like that of `listObjects`, as soon as it has `limit` matches or more. Until
 * then it calls `onProgress` with the `entries` so far and the number of keys `scanned`, which ends
 * the page early by returning false.
 */
export async function findBelow({ bucket, prefix, text, withDeleted, ...options }, onProgress) {
  const { limit, signal } = options;
  const query = { bucket, prefix, text, with_deleted: withDeleted };
  const entries = [];
  let [cursor, scanned] = [options.cursor, 0];
  for (;;) {
    const page = await api.get("/bucket/find", { ...query, cursor }, { signal });
    entries.push(...page.objects.map(toEntry));
    [cursor, scanned] = [page.cursor, scanned + page.scanned];
    if (!cursor || entries.length >= limit || !onProgress({ entries, scanned })) {
      return { entries, next: cursor };
    }
  }
}

// As in a listing, times have whole seconds, and an empty object such as "a/" is only a directory.
function toEntry({ key, size, etag, modified_ms: modifiedMs }) {
  if (key.endsWith("/") && !size) return { key, isDirectory: true };
  const modified = Math.floor(modifiedMs / 1000) * 1000;
  return { key, size, etag: etag && `"${etag}"`, modified, isDeleted: size === null };
}
