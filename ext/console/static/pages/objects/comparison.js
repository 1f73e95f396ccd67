// Compares an object with a local file. A browser cannot compute an ETag, so this reads the data.

import { ApiError, CSRF_HEADERS, failure } from "../../lib/api.js";
import { s3Url } from "../../lib/s3.js";

/**
 * Resolves to whether an object has the data of a file, or to null if the caller may not read it. It
 * stops at the first difference. Throws an ApiError, or the reason of `signal`.
 */
export async function hasDataOf({ bucket, key, file }, signal) {
  const reading = new AbortController();
  const options = { headers: CSRF_HEADERS, cache: "no-store" };
  try {
    const url = s3Url({ bucket, key });
    const response = await fetch(url, {
      ...options,
      signal: AbortSignal.any([signal, reading.signal]),
    });
    if (response.status === 403) return null;
    if ([400, 404].includes(response.status)) return false; // 400 is for SSE-C
    if (!response.ok) {
      throw failure(response.status, `The server answered with status ${response.status}.`);
    }
    return await isEqual(response.body.getReader(), file);
  } catch (error) {
    signal.throwIfAborted();
    if (error instanceof ApiError) throw error;
    throw new ApiError(0, `The node at ${location.host} does not answer.`);
  } finally {
    reading.abort();
  }
}

async function isEqual(reader, file) {
  let offset = 0;
  for (;;) {
    const { done, value: stored } = await reader.read();
    if (done) return offset === file.size;
    const local = new Uint8Array(await file.slice(offset, offset + stored.length).arrayBuffer());
    if (stored.some((byte, index) => byte !== local[index])) return false;
    offset += stored.length;
  }
}
