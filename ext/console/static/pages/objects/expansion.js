// Expands the entries of a listing into the objects or the versions that they stand for.

import { listObjects, listVersions } from "./listing.js";

/**
 * Yields them a page at a time. The key of a directory may be any prefix. An object stands for itself
 * as it was listed, unless its versions are wanted.
 */
export async function* expand(bucket, entries, { withVersions, signal }) {
  const needsListing = ({ isDirectory }) => isDirectory || withVersions;
  yield entries.filter((entry) => !needsListing(entry) && !entry.isDeleted);
  const list = withVersions ? listVersions : listObjects;
  for (const { key, isDirectory } of entries.filter(needsListing)) {
    let cursor = null;
    do {
      const page = await list({ bucket, prefix: key, cursor, signal });
      yield page.entries.filter((entry) => isDirectory || entry.key === key);
      cursor = isDirectory || page.next?.key === key ? page.next : null;
    } while (cursor);
  }
}

/** Returns the entries that lie in none of the directories among them. */
export function outermost(entries) {
  const directories = entries.filter(({ isDirectory }) => isDirectory);
  const holds = (directory, entry) => directory !== entry && entry.key.startsWith(directory.key);
  return entries.filter((entry) => !directories.some((directory) => holds(directory, entry)));
}
