// Copies one object within the cluster, in parts if it is large. No data passes the browser.

import { ApiError } from "../../lib/api.js";
import { s3 } from "../../lib/s3.js";
import { readTags } from "./tags.js";
import { abortUpload, completeUpload, createUpload, MAX_PARTS, requireAbsent } from "./transfer.js";

const MAX_COPY_BYTES = 5 * 1024 ** 3; // of one CopyObject
const MIN_PART_BYTES = 256 * 1024 ** 2;
// CopyObject keeps the metadata and the tags of its source, but not these properties.
const NOT_COPIED =
  /^x-amz-(server-side-encryption(-aws-kms-key-id)?|storage-class|website-redirect-location)$/;
// Any other storage class is a tier, to which only lifecycle rules can move data.
const WRITABLE_CLASS =
  /^(REDUCED_REDUNDANCY|(STANDARD|ONEZONE)_IA|INTELLIGENT_TIERING|GLACIER_IR)$/;

/** Returns the headers of a version, by default the current one. */
export async function headObject({ bucket, key, versionId }, signal) {
  const request = { bucket, key, query: { versionId }, signal };
  try {
    return (await s3("HEAD", request)).headers;
  } catch (error) {
    // The response to a HEAD has no body that could explain the error.
    await s3("GET", { ...request, headers: { Range: "bytes=0-0" } });
    throw error;
  }
}

/**
 * Copies an object with its metadata, tags and encryption, and resolves to the ETag of the copy.
 *
 * `source` has a `bucket`, a `key`, optionally a `versionId`, and the `headers` from `headObject`.
 * `condition` has the conditional headers for the destination. The copy fails with status 412 if
 * they do not hold, or if the source has changed. `onProgress` gets the fraction that is done.
 */
export async function copyObject(source, { bucket, key }, options = {}) {
  const { condition, signal } = options;
  if (Number(source.headers["content-length"]) > MAX_COPY_BYTES) {
    return copyInParts(source, { bucket, key }, options);
  }
  const headers = { ...sourceHeaders(source), ...pick(source, NOT_COPIED), ...condition };
  return confirmedEtag(await s3("PUT", { bucket, key, headers, signal }));
}

async function copyInParts(source, { bucket, key }, { condition, signal, onProgress }) {
  if (condition?.["If-None-Match"]) await requireAbsent(bucket, key, signal);
  const size = Number(source.headers["content-length"]);
  const partBytes = Math.max(MIN_PART_BYTES, Math.ceil(size / MAX_PARTS));
  const tags = await readTags({ ...source, signal });
  const uploadId = await createUpload(bucket, key, {
    ...pick(source, NOT_COPIED),
    ...pick(source, /^x-(amz-meta|stored)-/),
    ...(tags.length && { "x-amz-tagging": tags.map(encodeTag).join("&") }),
  });
  try {
    const etags = [];
    for (let start = 0; start < size; start += partBytes) {
      onProgress?.(start / size);
      const range = `bytes=${start}-${Math.min(size, start + partBytes) - 1}`;
      const query = { uploadId, partNumber: etags.length + 1 };
      const headers = { ...sourceHeaders(source), "x-amz-copy-source-range": range };
      etags.push(confirmedEtag(await s3("PUT", { bucket, key, query, headers, signal })));
    }
    const options = { headers: condition, signal };
    return confirmedEtag(await completeUpload(bucket, key, uploadId, etags, options));
  } catch (error) {
    await abortUpload(bucket, key, uploadId);
    throw error;
  }
}

function sourceHeaders({ bucket, key, versionId, headers }) {
  const version = versionId ? `?versionId=${versionId}` : "";
  return {
    "x-amz-copy-source": `${bucket}/${encodeURIComponent(key)}${version}`,
    "x-amz-copy-source-if-match": headers.etag,
  };
}

function pick({ headers }, pattern) {
  return Object.fromEntries(
    Object.entries(headers)
      .filter(([name]) => pattern.test(name))
      .filter(([name, value]) => name !== "x-amz-storage-class" || WRITABLE_CLASS.test(value))
      .map(([name, value]) => [name.replace("x-stored-", ""), value]),
  );
}

function encodeTag(pair) {
  return pair.map(encodeURIComponent).join("=");
}

// In S3, status 200 alone does not mean that a copy exists. The response may repeat the key, and
// so need not be valid XML.
function confirmedEtag({ text }) {
  const etag = /<ETag>(?:"|&quot;)([^<"&]+)/.exec(text)?.[1];
  if (!etag) throw new ApiError(502, "The server has not confirmed the copy.");
  return `"${etag}"`;
}
