// Copies or moves objects and whole directories.
//
// S3 cannot rename, so a move copies each object and then deletes it. The deletion is sent only
// after the copy was confirmed, and is conditional on the object being the one that was copied.
// Wherever a move ends, each object is therefore in the old place, the new one, or both.

import { ApiError, isOutage } from "../../lib/api.js";
import { s3 } from "../../lib/s3.js";
import { copyObject, headObject } from "./copy.js";
import { listObjects } from "./listing.js";
import { keyLabel } from "./names.js";
import { nullVersionCheck } from "./null-version.js";
import { CONNECTIONS } from "./transfer.js";

const MOST_KEPT = 5; // refusals

/** The copy or move of some entries of a bucket. After a failure, `run` continues with the rest. */
export class Relocation {
  /** The number of objects that are done, in all runs. */
  count = 0;
  /** How many objects the last run has left out, and the `key` and `reason` of the first ones. */
  refused = { count: 0, first: [] };
  /** The fraction that is done of each large object that is being copied, by its key. */
  partial = new Map();
  /** Whether a copy has been made, or may have been. */
  hasCopied = false;
  #done = new Set();
  #copies = new Map(); // the ETags of the copies whose original has yet to be deleted
  #unansweredCopies = new Map(); // the headers of their originals, which tell when they were sent
  #unansweredDeletions = new Map(); // the originals

  constructor(bucket, { isMove, onProgress }) {
    Object.assign(this, { bucket, isMove, onProgress });
  }

  /**
   * Takes each entry to the key or prefix `to` in the bucket `destination`, until `signal` aborts.
   * It goes on if single objects are refused, and throws if no others could succeed either. Within
   * one bucket, the entries must have passed `requireDisjoint`.
   */
  async run(entries, { destination, replaces, signal }) {
    this.refused = { count: 0, first: [] };
    await this.#settleDeletions(signal);
    const checkSource = await nullVersionCheck(this.bucket, signal);
    const checkTarget = await nullVersionCheck(destination, signal);
    const options = { replaces, checkSource, checkTarget, signal };
    const objects = objectsOf(this.bucket, entries, signal); // shared by the workers
    let failure = null;
    const work = async () => {
      for await (const { key, to } of objects) {
        if (failure) return;
        await this.#take(key, { bucket: destination, key: to }, options);
      }
    };
    const start = () => work().catch((error) => (failure ??= error));
    await Promise.all(Array.from({ length: CONNECTIONS }, start));
    if (failure) throw failure;
  }

  // An original that is gone is no longer listed, and so would not be counted.
  async #settleDeletions(signal) {
    for (const [id, source] of this.#unansweredDeletions) {
      if (await isGone(source, signal)) this.#finish(id);
      this.#unansweredDeletions.delete(id);
    }
  }

  #finish(id) {
    this.#copies.delete(id);
    this.#done.add(id);
    this.count++;
  }

  async #take(key, target, options) {
    const id = JSON.stringify([key, target]);
    if (this.#done.has(id)) return;
    try {
      await this.#relocate(id, { bucket: this.bucket, key }, target, options);
      this.#finish(id);
    } catch (error) {
      if (!concernsOneObject(error)) throw error;
      if (this.refused.count++ < MOST_KEPT) this.refused.first.push({ key, reason: error.message });
    } finally {
      this.partial.delete(key);
    }
    this.onProgress();
  }

  async #relocate(id, source, target, { replaces, checkSource, checkTarget, signal }) {
    const headers = await headObject(source, signal);
    if (this.isMove && headers["x-amz-storectl-locked"]) {
      throw new ApiError(
        409,
        "It is locked by a retention or a legal hold, which a copy would not have.",
      );
    }
    if (this.isMove) await checkSource(source.key);
    await checkTarget(target.key);
    const etag = await this.#copy(id, { ...source, headers }, target, { replaces, signal });
    if (!this.isMove) return;
    this.#copies.set(id, etag);
    try {
      await deleteOriginal(source, headers, signal);
    } catch (error) {
      if (!isOutage(error)) throw error;
      if (await isGone(source, signal).catch(() => false)) return;
      this.#unansweredDeletions.set(id, source);
      throw error;
    }
  }

  // Resolves to the ETag of the copy.
  async #copy(id, source, target, { replaces, signal }) {
    // The copy of an earlier run is no name clash. It is made again, since it may be gone by now.
    const unanswered = this.#unansweredCopies.get(id);
    const found = unanswered && (await findCopy(unanswered, target, signal));
    const own = found ?? this.#copies.get(id);
    const condition = replaces ? {} : own ? { "If-Match": own } : { "If-None-Match": "*" };
    const onProgress = (fraction) => {
      this.partial.set(source.key, fraction);
      this.onProgress();
    };
    try {
      const etag = await copyObject(source, target, { condition, signal, onProgress });
      this.hasCopied = true;
      this.#unansweredCopies.delete(id);
      return etag;
    } catch (error) {
      if (isOutage(error)) {
        this.hasCopied = true;
        const etag = await findCopy(source.headers, target, signal).catch(() => null);
        if (etag) return etag;
        this.#unansweredCopies.set(id, unanswered ?? source.headers);
      }
      if (own && error.status === 403) throw notDeleted(error);
      if (concernsOneObject(error)) this.#copies.delete(id);
      if (error.status !== 412) throw error;
      const isChanged = (await headObject(source, signal)).etag !== source.headers.etag;
      if (isChanged) throw new ApiError(412, "It has changed meanwhile.");
      const doubt = unanswered ? ", perhaps by the copy whose answer was lost" : "";
      throw new ApiError(412, `The new name is taken${doubt}.`);
    }
  }
}

/** Throws if a destination is also a source, since an object could then replace an uncopied one. */
export function requireDisjoint(entries) {
  const covers = (isDirectory, outer, inner) =>
    isDirectory ? inner.startsWith(outer) : inner === outer;
  for (const { to, isDirectory } of entries) {
    for (const source of entries) {
      if (to === source.key) throw new ApiError(400, "Choose another name or another place.");
      if (covers(source.isDirectory, source.key, to) || covers(isDirectory, to, source.key)) {
        const [one, other] = [to, source.key].map(keyLabel);
        throw new ApiError(400, `The destination ${one} overlaps the source ${other}.`);
      }
    }
  }
}

async function* objectsOf(bucket, entries, signal) {
  yield* entries.filter(({ isDirectory }) => !isDirectory);
  for (const { key: prefix, to } of entries.filter(({ isDirectory }) => isDirectory)) {
    let cursor = null;
    do {
      const page = await listObjects({ bucket, prefix, cursor, signal });
      yield* page.entries.map(({ key }) => ({ key, to: to + key.slice(prefix.length) }));
      cursor = page.next;
    } while (cursor);
  }
}

// Resolves to the ETag of the target if it has the data of the original with these headers, and was
// written after they were read. Otherwise it may be somebody else's, and the result is null.
async function findCopy(original, target, signal) {
  try {
    const { headers } = await s3("HEAD", { ...target, signal });
    const isRecent = Date.parse(headers["last-modified"]) >= Date.parse(original.date);
    return isRecent && headers.etag === original.etag ? headers.etag : null;
  } catch (error) {
    if (concernsOneObject(error)) return null;
    throw error;
  }
}

async function isGone(source, signal) {
  try {
    await s3("HEAD", { ...source, signal });
    return false;
  } catch (error) {
    if (concernsOneObject(error)) return error.status === 404;
    throw error;
  }
}

async function deleteOriginal(source, { etag, "last-modified": modified }, signal) {
  const headers = { "If-Match": etag, "x-amz-if-match-last-modified-time": modified };
  try {
    await s3("DELETE", { ...source, headers, signal });
  } catch (error) {
    if (error.code === "NoSuchKey") return;
    throw concernsOneObject(error) ? notDeleted(error) : error;
  }
}

function notDeleted({ status, message }) {
  const why = status === 412 ? "It has changed meanwhile." : message;
  return new ApiError(status, `It was copied, but not deleted. ${why}`);
}

function concernsOneObject({ status, code }) {
  return [400, 403, 404, 409, 412].includes(status) && code !== "NoSuchBucket";
}
