// Lists objects and versions. Keys are requested URL-encoded, because XML cannot hold all of them.

import { children, s3, textOf } from "../../lib/s3.js";

/**
 * Returns a page of `entries` under a prefix, and the `next` cursor, which is null after the last.
 * An entry has a `key`, and either `isDirectory` or a `size`, an `etag` and a `modified` time.
 */
export async function listObjects({ bucket, prefix, delimiter, limit, cursor, signal }) {
  const query = { "list-type": 2, "continuation-token": cursor };
  const root = await list({ bucket, prefix, delimiter, limit, signal }, query);
  return {
    entries: [...directories(root), ...children(root, "Contents").map(toEntry)],
    next: textOf(root, "NextContinuationToken"),
  };
}

/** Resolves to the entry of one object, or to null if there is none or the caller may not see it. */
export async function findObject(bucket, key, signal) {
  try {
    const { entries } = await listObjects({ bucket, prefix: key, limit: 1, signal });
    return entries.find((entry) => entry.key === key) ?? null;
  } catch (error) {
    if (error.status === 403) return findWithoutListing(bucket, key, signal);
    throw error;
  }
}

/** Like `listObjects`, but with an entry for each version: `versionId`, `isLatest`, `isDeleted`. */
export async function listVersions({ cursor, ...options }) {
  const query = { versions: "", "key-marker": cursor?.key, "version-id-marker": cursor?.versionId };
  const root = await list(options, query);
  const versions = children(root, "Version", "DeleteMarker").map((node) => ({
    ...toEntry(node),
    versionId: textOf(node, "VersionId"),
    isLatest: textOf(node, "IsLatest") === "true",
    isDeleted: node.localName === "DeleteMarker",
  }));
  const key = textOf(root, "NextKeyMarker");
  return {
    entries: [...directories(root), ...versions],
    next: key && { key: decodeURIComponent(key), versionId: textOf(root, "NextVersionIdMarker") },
  };
}

/** Like `listObjects`, but includes the keys whose newest version is a delete marker. */
export async function listWithDeleted(options) {
  const { entries, next } = await listVersions(options);
  return {
    entries: entries
      .filter((entry) => entry.isDirectory || entry.isLatest)
      .map(({ versionId, ...entry }) => entry),
    next: next && { key: next.key }, // skips the older versions of the last key
  };
}

/** Yields the incomplete uploads of a bucket a page at a time. Each has a `key` and an `uploadId`. */
export async function* listUploads(bucket, signal) {
  let markers = {};
  while (markers) {
    const root = await list({ bucket, signal }, { uploads: "", ...markers });
    const uploads = children(root, "Upload").map((node) => ({
      key: decodeURIComponent(textOf(node, "Key")),
      uploadId: textOf(node, "UploadId"),
    }));
    yield uploads;
    const last = textOf(root, "IsTruncated") === "true" && uploads.at(-1);
    markers = last && { "key-marker": last.key, "upload-id-marker": last.uploadId };
  }
}

async function findWithoutListing(bucket, key, signal) {
  try {
    const { headers } = await s3("HEAD", { bucket, key, signal });
    const size = Number(headers["content-length"]);
    return { key, size, etag: headers.etag, modified: Date.parse(headers["last-modified"]) };
  } catch (error) {
    if ([400, 403, 404].includes(error.status)) return null; // 400 is for SSE-C
    throw error;
  }
}

async function list({ bucket, prefix, delimiter, limit, signal }, more) {
  const query = { ...more, prefix, delimiter, "max-keys": limit, "encoding-type": "url" };
  return (await s3("GET", { bucket, query, signal })).xml;
}

function directories(root) {
  return children(root, "CommonPrefixes").map((node) => ({
    key: decodeURIComponent(textOf(node, "Prefix")),
    isDirectory: true,
  }));
}

function toEntry(node) {
  const size = textOf(node, "Size");
  return {
    key: decodeURIComponent(textOf(node, "Key")),
    size: size && Number(size),
    etag: textOf(node, "ETag"),
    modified: Date.parse(textOf(node, "LastModified")),
  };
}
