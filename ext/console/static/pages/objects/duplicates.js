// Recognizes the copy of an object, such as one that an interrupted move has made.
//
// Its ETag may differ from that of the original, if that was uploaded in parts or is encrypted. The
// data is then compared.

import { ApiError, CSRF_HEADERS, failure } from "../../lib/api.js";
import { s3, s3Url } from "../../lib/s3.js";
import { readTags } from "./tags.js";

const BLOCK_BYTES = 8 * 1024 ** 2;
const PROPERTIES = /^x-(amz-meta-|stored-|amz-website-redirect-location$)/;
const ENCRYPTION = "x-amz-server-side-encryption";

/**
 * Resolves to whether `target` has the data, the metadata and the tags of `source`, and is encrypted if
 * that is. Resolves to null if the caller may not read them. `source` has the `headers` from `headObject`.
 * `onProgress` gets the fraction of the data that has been compared.
 */
export async function isDuplicate(source, target, { signal, onProgress }) {
  try {
    const { headers } = await s3("HEAD", { ...target, signal });
    if (describe(headers) !== describe(source.headers)) return false;
    if (source.headers[ENCRYPTION] && !headers[ENCRYPTION]) return false;
    const objects = [source, { ...target, headers }];
    const tags = await Promise.all(objects.map((object) => describeTags(object, signal)));
    if (tags[0] !== tags[1]) return false;
    return (
      headers.etag === source.headers.etag || (await haveSameData(objects, signal, onProgress))
    );
  } catch (error) {
    if (error.status === 403) return null;
    if ([400, 404, 412].includes(error.status)) return false; // 400 is for SSE-C
    throw error;
  }
}

function describe(headers) {
  const properties = Object.entries(headers).filter(([name]) => PROPERTIES.test(name));
  return JSON.stringify([headers["content-length"], properties.sort()]);
}

async function describeTags({ bucket, key, headers }, signal) {
  const tags = headers["x-amz-tagging-count"] ? await readTags({ bucket, key, signal }) : [];
  return JSON.stringify(tags.sort());
}

async function haveSameData(objects, signal, onProgress) {
  const size = Number(objects[0].headers["content-length"]);
  for (let start = 0; start < size; start += BLOCK_BYTES) {
    onProgress(start / size);
    const [one, other] = await Promise.all(
      objects.map((object) => readBlock(object, start, signal)),
    );
    if (one.length !== other.length || one.some((byte, index) => byte !== other[index]))
      return false;
  }
  return true;
}

async function readBlock({ bucket, key, headers: { etag } }, start, signal) {
  const range = `bytes=${start}-${start + BLOCK_BYTES - 1}`;
  const headers = { ...CSRF_HEADERS, "If-Match": etag, Range: range };
  let response;
  try {
    response = await fetch(s3Url({ bucket, key }), { headers, cache: "no-store", signal });
    if (response.ok) return new Uint8Array(await response.arrayBuffer());
  } catch {
    signal.throwIfAborted();
    throw new ApiError(0, `The node at ${location.host} does not answer.`);
  }
  throw failure(response.status, `The server answered with status ${response.status}.`);
}
