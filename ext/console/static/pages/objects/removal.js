// Deletes the objects, versions and incomplete uploads of a list.
//
// The id of a version or an upload names it for ever. A key, and the version "null", may have been
// written again since they were listed, so their deletion is conditional.

import { ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { children, s3, textOf, withRequestId, xml } from "../../lib/s3.js";
import { beginUnfinished, endUnfinished } from "../../lib/unfinished.js";
import { meter } from "../../ui/layout.js";
import { isCurrent, isOld } from "./census.js";
import { Inventory } from "./inventory.js";
import { keyLabel } from "./names.js";
import { nullVersionCheck } from "./null-version.js";
import { CONNECTIONS } from "./transfer.js";

const BATCH_ENTRIES = 1000; // the limit of DeleteObjects
const MAX_BATCH_BYTES = 1024 ** 2; // of its keys, which must fit into a document of 2 MiB
const NOT_IN_XML = /[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]/;
const ALSO = "Also to be deleted";
const CURRENT = { label: "To be deleted", noun: "object", selects: isCurrent };
const ALL_KINDS = [
  CURRENT,
  { label: ALSO, noun: "old version", selects: isOld },
  { label: ALSO, noun: "delete marker", selects: ({ isDeleted }) => isDeleted, isMinor: true },
  { label: ALSO, noun: "incomplete upload", selects: ({ uploadId }) => uploadId, isMinor: true },
];
const WAY_OUT =
  "Delete the directories in it one by one, or let a lifecycle rule or an S3 client delete them.";
const conjunction = new Intl.ListFormat("en-GB");

/** A deletion, with its `inventory`, and an `element` that shows its progress. */
export class Removal {
  element = h("div.stack", { hidden: true });
  #deleted = new Set(); // the entries, in all runs
  #refused = null; // in the last run: the `count`, the `first` reason, and the `keys`
  #withVersions = false;

  /** `onChange` is that of the inventory. */
  constructor(bucket, onChange) {
    this.bucket = bucket;
    this.inventory = new Inventory({ wayOut: WAY_OUT, onChange });
  }

  /** Makes the list of what `run` deletes, from the pages that `list(signal)` yields. */
  prepare(list, { withVersions }) {
    this.#withVersions = withVersions;
    this.inventory.take(list, withVersions ? ALL_KINDS : [CURRENT]);
  }

  /** What has been deleted so far, such as "12 objects and 1 old version", or "nothing". */
  get summary() {
    const deleted = [...this.#deleted];
    const amounts = ALL_KINDS.map(({ noun, selects }) => [deleted.filter(selects).length, noun]);
    const named = amounts.filter(([count]) => count).map((amount) => plural(...amount));
    return conjunction.format(named) || "nothing";
  }

  /** Whether anything has been deleted. */
  get hasDeleted() {
    return this.#deleted.size > 0;
  }

  /**
   * Deletes what is left of the list, until `signal` aborts. It goes on if single entries are refused,
   * and then fails at the end.
   */
  async run(signal) {
    const left = this.inventory.entries.filter((entry) => !this.#deleted.has(entry));
    const withVersions = this.#withVersions;
    this.#refused = { count: 0, first: null, keys: new Set() };
    this.element.hidden = false;
    beginUnfinished(`A deletion in ${this.bucket} has stopped halfway. Delete the rest again.`);
    try {
      const check = withVersions ? null : await nullVersionCheck(this.bucket, signal);
      for (const batch of inSafeOrder(left).flatMap((round) => [...batches(round)])) {
        const progress = h("p.muted", `Deleted ${this.summary} so far.`);
        fill(this.element, meter(null, { label: "Deleting" }), progress);
        await this.#delete(check ? await this.#passing(batch, check) : batch, signal);
      }
    } finally {
      endUnfinished();
      this.element.hidden = true;
    }
    const { count, first } = this.#refused;
    const refused = plural(count, withVersions ? "version" : "object");
    if (count) throw new ApiError(409, `${refused} could not be deleted. ${first}`);
  }

  async #delete(entries, signal) {
    const {
      kept = [],
      single = [],
      batch = [],
    } = Object.groupBy(entries, (entry) => {
      if (entry.isLatest && this.#refused.keys.has(entry.key)) return "kept";
      return fitsBatch(entry) ? "batch" : "single";
    });
    for (const entry of kept)
      this.#note(entry, { message: "An older version would take its place." });
    for (const entry of single) this.#note(entry, await deleteSingle(this.bucket, entry, signal));
    if (!batch.length) return;
    const errors = await deleteBatch(this.bucket, batch, signal);
    for (const entry of batch) this.#note(entry, errors.get(idOf(entry)));
  }

  // Returns the entries that pass a `nullVersionCheck`, and notes the others as refused.
  async #passing(entries, check) {
    const passed = [];
    const remaining = entries.values(); // shared by the workers
    const work = async () => {
      for (const entry of remaining) {
        try {
          await check(entry.key);
          passed.push(entry);
        } catch (error) {
          if (error.status !== 409) throw error;
          this.#note(entry, error);
        }
      }
    };
    await Promise.all(Array.from({ length: CONNECTIONS }, work));
    return passed;
  }

  #note(entry, error) {
    if (!error || ["NoSuchKey", "NoSuchUpload"].includes(error.code)) {
      this.#deleted.add(entry);
    } else {
      this.#refused.count++;
      this.#refused.keys.add(entry.key);
      this.#refused.first ??= `${keyLabel(entry.key)}: ${explain(entry, error)}`;
    }
  }
}

// The newest version of a key goes after the older ones, so that none of those becomes current. The
// version "null" is an exception, because its conditions apply only once it is current.
function inSafeOrder(entries) {
  const {
    older = [],
    newest = [],
    nulls = [],
  } = Object.groupBy(entries, ({ versionId, isLatest }) => {
    if (versionId === "null") return "nulls";
    return isLatest ? "newest" : "older";
  });
  return [older, newest, nulls];
}

function* batches(entries) {
  let [batch, bytes] = [[], 0];
  for (const entry of entries) {
    batch.push(entry);
    bytes += new Blob([`${xml("Key", entry.key)}`]).size;
    if (batch.length < BATCH_ENTRIES && bytes < MAX_BATCH_BYTES) continue;
    yield batch;
    [batch, bytes] = [[], 0];
  }
  if (batch.length) yield batch;
}

function isReplaceable({ versionId = "null", uploadId }) {
  return versionId === "null" && !uploadId;
}

// DeleteObjects has no condition that a delete marker meets.
function fitsBatch(entry) {
  const isNullMarker = entry.isDeleted && isReplaceable(entry);
  return !entry.uploadId && !isNullMarker && !NOT_IN_XML.test(entry.key);
}

// Resolves to the error, if the entry is refused.
async function deleteSingle(bucket, entry, signal) {
  const { key, versionId, uploadId } = entry;
  const headers = conditionalHeaders(entry);
  try {
    await s3("DELETE", { bucket, key, query: { versionId, uploadId }, headers, signal });
  } catch (error) {
    if (![403, 404, 412].includes(error.status) || error.code === "NoSuchBucket") throw error;
    return error;
  }
}

function conditionalHeaders(entry) {
  if (!isReplaceable(entry)) return {};
  if (entry.isDeleted) return { "If-None-Match": "*" };
  return { "If-Match": entry.etag, "x-amz-if-match-last-modified-time": httpDate(entry) };
}

// Resolves to the errors, by the `idOf` their entries.
async function deleteBatch(bucket, entries, signal) {
  const object = (entry) =>
    xml(
      "Object",
      xml("Key", entry.key),
      xml("VersionId", entry.versionId),
      isReplaceable(entry) && [xml("ETag", entry.etag), xml("LastModifiedTime", httpDate(entry))],
    );
  const body = xml("Delete", xml("Quiet", true), entries.map(object));
  const response = await s3("POST", { bucket, query: { delete: "" }, body, signal });
  const errors = new Map();
  for (const node of children(response.xml, "Error")) {
    const [key, versionId, code, text] = ["Key", "VersionId", "Code", "Message"].map((name) =>
      textOf(node, name),
    );
    const requestId = code === "AccessDenied" && response.headers["x-amz-request-id"];
    errors.set(idOf({ key, versionId }), { code, message: withRequestId(text, requestId) });
  }
  return errors;
}

function idOf({ key, versionId }) {
  return `${versionId ?? ""} ${key}`;
}

function httpDate({ modified }) {
  return new Date(modified).toUTCString();
}

function explain(entry, { code, message }) {
  if (code === "PreconditionFailed") return "It has changed meanwhile, and is kept.";
  if (code !== "AccessDenied" || !isReplaceable(entry)) return message;
  return `${message} To delete only what it has shown, the console also needs the permission to read it.`;
}
