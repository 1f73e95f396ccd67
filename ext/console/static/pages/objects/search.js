// Finds names in one directory, or keys in all directories below it. Both ignore the letter case.

import { api } from "../../lib/api.js";
import { foldText } from "../../lib/format.js";

/** The most names in a directory that can be found in any letter case. */
export const MOST_FOLDED = 1000;

/**
 * Resolves to the entries of a directory whose names begin with `text`, or to null if the directory is
 * too large to be read for each search. `list` is a function of listing.js.
 */
export async function findInSmallDirectory(list, { bucket, prefix, text, signal }) {
  const directory = prefix + text.slice(0, text.lastIndexOf("/") + 1);
  const query = { bucket, prefix: directory, delimiter: "/", limit: MOST_FOLDED, signal };
  const page = await list(query).catch((error) => {
    if (error.status !== 403) throw error; // a policy may allow only the names that begin like this
  });
  if (!page || page.next) return null;
  const beginning = foldText(text);
  return page.entries.filter(({ key }) => foldText(key.slice(prefix.length)).startsWith(beginning));
}

/**
 * Lets the node scan all keys below a prefix.
 *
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
