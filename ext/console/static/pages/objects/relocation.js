// Copies or moves the objects of a list.
//
// S3 cannot rename, so a move copies each object and then deletes it. The deletion is sent only
// after the copy was confirmed, and is conditional on the object being the one that was copied.
// Wherever a move ends, each object is therefore in the old place, the new one, or both.

import { ApiError, isOutage } from "../../lib/api.js";
import { s3 } from "../../lib/s3.js";
import { copyObject, headObject } from "./copy.js";
import { isDuplicate } from "./duplicates.js";
import { nullVersionCheck } from "./null-version.js";
import { CONNECTIONS } from "./transfer.js";

const CHANGED = "It has changed meanwhile.";

/** The copy or move of some objects of a bucket. After a failure, `run` continues with the rest. */
export class Relocation {
  /** The `key` and the `reason` of each object that the last run has left out. */
  refused = [];
  /** The fraction that is done of each large object that is being copied or compared, by its key. */
  partial = new Map();
  /** Whether a copy has been made, or may have been. */
  hasCopied = false;
  #done = new Set(); // the keys of the originals, as in the following sets
  #copied = new Set(); // their deletion has been sent
  #unanswered = new Set(); // their copy may have been made

  constructor(bucket, { isMove, onProgress }) {
    Object.assign(this, { bucket, isMove, onProgress });
  }

  /** The number of objects that are done, in all runs. */
  get count() {
    return this.#done.size;
  }

  /** Returns those of the objects that are not done. */
  remaining(objects) {
    return objects.filter(({ key }) => !this.#done.has(key));
  }

  /**
   * Takes each object, if it is still as it was listed, to its key `to` in the bucket `destination`,
   * until `signal` aborts. It replaces only the objects whose keys and ETags are in the Map `replaced`.
   * It goes on if single objects are refused, and throws if no others could succeed either.
   *
   * The keys must have passed `requireDistinct`, and within one bucket `requireDisjoint`.
   */
  async run(objects, { destination, replaced, signal }) {
    this.refused = [];
    const checkSource = await nullVersionCheck(this.bucket, signal);
    const checkTarget = await nullVersionCheck(destination, signal);
    const options = { replaced, checkSource, checkTarget, signal };
    const remaining = this.remaining(objects).values(); // shared by the workers
    let failure = null;
    const work = async () => {
      for (const object of remaining) {
        if (failure) return;
        await this.#take(object, { bucket: destination, key: object.to }, options);
      }
    };
    const start = () => work().catch((error) => (failure ??= error));
    await Promise.all(Array.from({ length: CONNECTIONS }, start));
    if (failure) throw failure;
  }

  async #take(object, target, options) {
    const { key } = object;
    try {
      await this.#relocate(object, target, options);
      this.#done.add(key);
    } catch (error) {
      if (!concernsOneObject(error)) throw error;
      this.refused.push({ key, reason: error.message });
    } finally {
      this.partial.delete(key);
    }
    this.onProgress();
  }

  async #relocate({ key, etag, modified }, target, { replaced, checkSource, checkTarget, signal }) {
    const source = { bucket: this.bucket, key };
    if (this.#copied.has(key) && (await isGone(source, signal))) return;
    const headers = await headObject(source, signal);
    // A date in the future is answered as the present.
    const isNewer = Date.parse(headers["last-modified"]) > modified;
    if (headers.etag !== etag || isNewer) throw new ApiError(412, CHANGED);
    if (this.isMove && headers["x-amz-storectl-locked"]) {
      throw new ApiError(
        409,
        "It is locked by a retention or a legal hold, which a copy would not have.",
      );
    }
    if (this.isMove) await checkSource(key);
    await checkTarget(target.key);
    await this.#copy({ ...source, headers }, target, replaced.get(target.key), signal);
    this.hasCopied = true;
    if (!this.isMove) return;
    this.#copied.add(key);
    try {
      await deleteOriginal(source, headers, signal);
    } catch (error) {
      const hasTakenEffect = isOutage(error) && (await isGone(source, signal).catch(() => false));
      if (!hasTakenEffect) throw error;
    }
  }

  // Resolves when the target is a copy of the source. That may be one from an earlier attempt.
  async #copy(source, target, replacedEtag, signal) {
    const condition = replacedEtag ? { "If-Match": replacedEtag } : { "If-None-Match": "*" };
    const onProgress = (fraction) => {
      this.partial.set(source.key, fraction);
      this.onProgress();
    };
    const findCopy = () => isDuplicate(source, target, { signal, onProgress });
    try {
      await copyObject(source, target, { condition, signal, onProgress });
    } catch (error) {
      if (replacedEtag && error.code === "NoSuchKey")
        return this.#copy(source, target, null, signal);
      if (isOutage(error)) {
        this.hasCopied = true;
        this.#unanswered.add(source.key);
        if (await findCopy().catch(() => false)) return;
      }
      if (error.status !== 412) throw error;
      const { etag } = await headObject(source, signal);
      if (etag !== source.headers.etag) throw new ApiError(412, CHANGED);
      const isCopy = await findCopy();
      if (!isCopy) throw this.#describeClash(source.key, { isUnreadable: isCopy === null });
    }
  }

  #describeClash(key, { isUnreadable }) {
    if (isUnreadable && this.#copied.has(key)) {
      return notDeleted({ status: 403, message: "You may not read the copy to check it." });
    }
    const mayBeOwn = isUnreadable && this.#unanswered.has(key);
    const doubt = mayBeOwn ? ", perhaps by the copy whose answer was lost" : "";
    return new ApiError(412, `The new name is taken${doubt}.`);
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
  const why = status === 412 ? CHANGED : message;
  return new ApiError(status, `It was copied, but not deleted. ${why}`);
}

function concernsOneObject({ status, code }) {
  return [400, 403, 404, 409, 412].includes(status) && code !== "NoSuchBucket";
}
