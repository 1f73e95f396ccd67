// Expands an entry of a listing into the objects or the versions that it stands for.

import { listObjects, listVersions } from "./listing.js";

/** Yields them a page at a time. The key of a directory may be any prefix. */
export async function* expand(bucket, { key, isDirectory }, { withVersions, signal }) {
  const list = withVersions ? listVersions : listObjects;
  let cursor = null;
  do {
    const { entries, next } = await list({ bucket, prefix: key, cursor, signal });
    yield entries.filter((entry) => isDirectory || entry.key === key);
    cursor = isDirectory || next?.key === key ? next : null;
  } while (cursor);
}
