// Uploads one file, in parts if it is large. The browser reads each part from the disk as it sends it.

import { ApiError, isOutage } from "../../lib/api.js";
import { s3, xml } from "../../lib/s3.js";
import { hasDataOf } from "./comparison.js";
import { checkNullVersion } from "./null-version.js";

const MIN_PART_BYTES = 16 * 1024 ** 2;
export const MAX_PARTS = 10000;
const RETRY_SECONDS = [1, 3, 8];
// Browsers open six connections to a server. The others are left for the rest of the console.
export const CONNECTIONS = 4;

let freeConnections = CONNECTIONS;
const waiting = [];

/** The upload of a file. After a failure, `run` continues with the parts that are missing. */
export class Transfer {
  /** Whether `run` may replace the object that it has last found. Any other causes status 412. */
  replaces = false;
  #found = null; // the ETag of that object
  #mayBeStored = false; // a request that would have stored the object was not answered
  #uploadId = null;
  #etags = [];
  #sent = new Map(); // bytes, by the index of the part

  constructor({ bucket, key, file }) {
    Object.assign(this, { bucket, key, file });
  }

  /** The number of bytes that have been sent. */
  get sentBytes() {
    return [...this.#sent.values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  /** Uploads the file, until `signal` aborts. */
  async run(signal) {
    const replaced = this.replaces && this.#found;
    try {
      await this.#upload(replaced ? { "If-Match": replaced } : { "If-None-Match": "*" }, signal);
    } catch (error) {
      if (this.#mayBeStored && (await this.#isStoredDespite(error, signal))) return;
      if (replaced && error.code === "NoSuchKey") {
        this.#found = null; // it was deleted, so the name is free
        return this.run(signal);
      }
      if (error.status !== 412) throw error;
      this.#found = await withRetries(() => findEtag(this.bucket, this.key, signal));
      const change = replaced ? " It has changed meanwhile." : "";
      throw new ApiError(412, `An object with this name exists.${change}`);
    }
  }

  /** Frees the parts that have been stored. If that fails, the cluster expires them later. */
  async abandon() {
    const uploadId = this.#uploadId;
    this.#forget();
    if (uploadId) await abortUpload(this.bucket, this.key, uploadId);
  }

  // A repeated request is refused if the first one has taken effect.
  async #isStoredDespite(error, signal) {
    const doubt = "An answer was lost, so the file may have been stored.";
    if (isOutage(error)) throw new ApiError(error.status, `${error.message} ${doubt}`);
    if (error.status !== 412 && error.code !== "NoSuchUpload") return false;
    const isStored = await withRetries(() => hasDataOf(this, signal));
    if (isStored === null) throw new ApiError(409, `${doubt} You may not read it to check that.`);
    this.#mayBeStored = false;
    return isStored;
  }

  async #commit(request) {
    try {
      return await request();
    } catch (error) {
      this.#mayBeStored ||= isOutage(error);
      throw error;
    }
  }

  async #upload(condition, signal) {
    const { bucket, key, file } = this;
    const type = { "Content-Type": file.type || "application/octet-stream" };
    const check = () => withRetries(() => checkNullVersion(bucket, key, signal));
    await check();
    if (file.size <= MIN_PART_BYTES) {
      const options = { headers: { ...type, ...condition }, signal };
      return withRetries(() => this.#commit(() => this.#send(0, file, options)));
    }
    if (condition["If-None-Match"] && !this.#mayBeStored) await requireAbsent(bucket, key, signal);
    try {
      this.#uploadId ??= await createUpload(bucket, key, type);
      await this.#sendParts(signal);
      await check(); // the parts may have taken hours
      const options = { headers: condition, signal };
      const complete = () => completeUpload(bucket, key, this.#uploadId, this.#etags, options);
      await withRetries(() => this.#commit(complete));
    } catch (error) {
      if (error.code === "NoSuchUpload") this.#forget();
      throw error;
    }
  }

  #forget() {
    [this.#uploadId, this.#etags] = [null, []];
    this.#sent.clear();
  }

  async #sendParts(signal) {
    const { file } = this;
    const partBytes = Math.max(MIN_PART_BYTES, Math.ceil(file.size / MAX_PARTS));
    const indexes = Array(Math.ceil(file.size / partBytes)).keys(); // shared by the workers
    let failure = null;
    const work = async () => {
      for (const index of indexes) {
        if (failure) return;
        const part = file.slice(index * partBytes, (index + 1) * partBytes);
        const query = { uploadId: this.#uploadId, partNumber: index + 1 };
        this.#etags[index] ??= await withRetries(() => this.#send(index, part, { query, signal }));
      }
    };
    const start = () => work().catch((error) => (failure ??= error));
    await Promise.all(Array.from({ length: CONNECTIONS }, start));
    if (failure) throw failure;
  }

  async #send(index, body, options) {
    const onProgress = (bytes) => this.#sent.set(index, bytes);
    const request = { ...options, bucket: this.bucket, key: this.key, body, onProgress };
    try {
      const response = await withConnection(() => s3("PUT", request));
      onProgress(body.size);
      return response.headers.etag;
    } catch (error) {
      onProgress(0);
      if (error.status === 0) await requireReadable(body);
      throw error;
    }
  }
}

/** Fails with status 412 if a key exists, before gigabytes are sent that a completion refuses. */
export async function requireAbsent(bucket, key, signal) {
  const found = await s3("HEAD", { bucket, key, signal }).catch(() => null);
  signal.throwIfAborted();
  if (found) throw new ApiError(412, "An object with this key exists.");
}

/** Starts a multipart upload with these headers, and returns its id. */
export async function createUpload(bucket, key, headers) {
  const response = await s3("POST", { bucket, key, query: { uploads: "" }, headers });
  // The response repeats the key, which can make it invalid XML.
  return /<UploadId>([^<]*)/.exec(response.text)[1];
}

/** Completes a multipart upload whose parts have these ETags. `options` are those of `s3`. */
export function completeUpload(bucket, key, uploadId, etags, options) {
  const part = (etag, index) => xml("Part", xml("PartNumber", index + 1), xml("ETag", etag));
  const body = xml("CompleteMultipartUpload", etags.map(part));
  return s3("POST", { ...options, bucket, key, query: { uploadId }, body });
}

/** Aborts a multipart upload, and ignores errors. */
export function abortUpload(bucket, key, uploadId) {
  return s3("DELETE", { bucket, key, query: { uploadId } }).catch(() => null);
}

// Returns null if the object is gone. Without its ETag, a replacement could destroy a newer one.
async function findEtag(bucket, key, signal) {
  try {
    return (await s3("HEAD", { bucket, key, signal })).headers.etag;
  } catch (error) {
    if (error.status === 404) return null;
    if (![400, 403].includes(error.status)) throw error; // 400 is for SSE-C
    const problem = "An object with this name exists, and cannot be read.";
    throw new ApiError(409, `${problem} Delete it first, or rename the file.`);
  }
}

// A browser reports a file that it cannot read like a network error.
async function requireReadable(blob) {
  try {
    await blob.slice(0, 1).arrayBuffer();
  } catch {
    throw new ApiError(400, "The file has changed, or cannot be read. Choose it again.");
  }
}

async function withRetries(request) {
  for (let attempt = 0; ; attempt++) {
    try {
      return await request();
    } catch (error) {
      if (![0, 502, 503, 504].includes(error.status) || !RETRY_SECONDS[attempt]) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_SECONDS[attempt] * 1000));
    }
  }
}

async function withConnection(request) {
  if (freeConnections) freeConnections--;
  else await new Promise((resolve) => waiting.push(resolve));
  try {
    return await request();
  } finally {
    if (waiting.length) waiting.shift()();
    else freeConnections++;
  }
}
