// Deletes objects and whole directories, a page of keys at a time.

import { ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { children, s3, textOf, xml } from "../../lib/s3.js";
import { Shown } from "../../lib/shown.js";
import { confirmDialog } from "../../ui/dialog.js";
import { checkbox } from "../../ui/form.js";
import { meter } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { readVersioningIfAllowed } from "../buckets/configuration.js";
import { Census, isCurrent, isOld } from "./census.js";
import { expand } from "./expansion.js";
import { findObject } from "./listing.js";
import { entryList, keyLabel } from "./names.js";
import { nullVersionCheck } from "./null-version.js";
import { CONNECTIONS } from "./transfer.js";

const NOT_IN_XML = /[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]/;
const CURRENT = { label: "To be deleted", noun: "object", selects: isCurrent };
const OLD = { label: "Also to be deleted", noun: "old version", selects: isOld };

/** Asks, and then deletes the entries of a listing. Resolves to true if all of them are gone. */
export async function confirmRemoval(bucket, entries) {
  const versioning = await readVersioningIfAllowed(bucket);
  const read = () => Promise.all([readVersioningIfAllowed(bucket), findReplaced(bucket, entries)]);
  const removal = new Removal(bucket);
  const isOneObject = entries.length === 1 && !entries[0].isDirectory;
  const consequence = h("p");
  function describe(withVersions) {
    fill(
      consequence,
      withVersions ? "Nothing of this can be restored." : describeConsequence(versioning),
    );
    if (isOneObject && !withVersions) removal.census.clear();
    else removal.preview(entries, { withVersions });
  }
  describe(false);
  const isDone = await confirmDialog({
    title: entries.length > 1 ? `Delete ${plural(entries.length, "item")}?` : "Delete this item?",
    body: [
      entryList(bucket, entries),
      removal.census.element,
      consequence,
      versioning &&
        checkbox("Delete all versions, too", {
          name: "withVersions",
          hint: "This cannot be undone.",
          onchange: ({ target }) => describe(target.checked),
        }),
      removal.element,
    ],
    submit: "Delete",
    shown: new Shown("An object or the bucket's versioning has changed", [versioning, []], read),
    action: ({ withVersions }, signal) => removal.run(entries, { withVersions, signal }),
  });
  removal.census.clear();
  if (removal.count) toast(`Deleted ${removal.summary}.`, isDone ? "ok" : "warning");
  return isDone;
}

function describeConsequence(versioning) {
  if (versioning === null) {
    return "This can be undone only if the bucket keeps versions, which your policies do not let you see.";
  }
  const consequences = {
    Enabled: "The bucket keeps versions, so deleted objects can be restored.",
    Suspended: "Versioning is suspended. What was written without versioning cannot be restored.",
  };
  return consequences[versioning] ?? "This cannot be undone.";
}

// Returns the keys that hold another object than their entry describes. One that is gone loses nothing.
async function findReplaced(bucket, entries) {
  const objects = entries.filter(({ isDirectory }) => !isDirectory);
  const current = await Promise.all(objects.map(({ key }) => findObject(bucket, key)));
  const differs = (now, index) =>
    now && (now.etag !== objects[index].etag || now.modified !== objects[index].modified);
  return current.filter(differs).map(({ key }) => key);
}

/** A deletion of many objects, with an `element` that shows its progress. */
export class Removal {
  element = h("div.stack", { hidden: true });
  count = 0;
  #noun = "object";
  #refused = [0, null]; // how many keys were refused, and why the first one was
  #check = null; // a result of `nullVersionCheck`, unless versions are deleted on purpose

  constructor(bucket) {
    this.bucket = bucket;
    this.census = new Census(bucket);
  }

  /** Shows in the `census` what `run` would delete. */
  preview(entries, { withVersions }) {
    this.census.count(entries, withVersions ? [CURRENT, OLD] : [CURRENT], { withVersions });
  }

  /** What has been deleted so far, such as "12 objects". */
  get summary() {
    return plural(this.count, this.#noun);
  }

  /**
   * Deletes the entries, until `signal` aborts. It goes on if single keys are refused, and then fails
   * at the end.
   */
  async run(entries, { withVersions, signal }) {
    [this.#noun, this.#refused] = [withVersions ? "version" : "object", [0, null]];
    const needsListing = (entry) => entry.isDirectory || withVersions;
    this.census.clear();
    this.element.hidden = false;
    try {
      this.#check = withVersions ? null : await nullVersionCheck(this.bucket, signal);
      const plain = entries.filter((entry) => !needsListing(entry) && !entry.isDeleted);
      await this.#delete(plain, signal);
      for (const entry of entries.filter(needsListing)) {
        for await (const page of expand(this.bucket, entry, { withVersions, signal })) {
          await this.#delete(page, signal);
        }
      }
    } finally {
      this.element.hidden = true;
    }
    const [count, reason] = this.#refused;
    if (count)
      throw new ApiError(409, `${plural(count, this.#noun)} could not be deleted. ${reason}`);
  }

  async #delete(chosen, signal) {
    const { bucket } = this;
    fill(
      this.element,
      meter(null, { label: "Deleting" }),
      h("p.muted", `Deleted ${this.summary} so far.`),
    );
    const entries = this.#check ? await this.#passing(chosen) : chosen;
    for (const { key, versionId } of entries.filter(({ key }) => NOT_IN_XML.test(key))) {
      try {
        await s3("DELETE", { bucket, key, query: { versionId }, signal });
        this.count++;
      } catch (error) {
        if (error.status !== 403) throw error;
        this.#refuse(key, error.message);
      }
    }
    const batch = entries.filter(({ key }) => !NOT_IN_XML.test(key));
    if (!batch.length) return;
    const object = ({ key, versionId }) =>
      xml("Object", xml("Key", key), xml("VersionId", versionId));
    const body = xml("Delete", xml("Quiet", true), batch.map(object));
    const response = await s3("POST", { bucket, query: { delete: "" }, body, signal });
    const errors = children(response.xml, "Error");
    for (const error of errors) this.#refuse(textOf(error, "Key"), textOf(error, "Message"));
    this.count += batch.length - errors.length;
  }

  // Returns the entries that pass the check, and notes the others as refused.
  async #passing(entries) {
    const passed = [];
    const remaining = entries.values(); // shared by the workers
    const work = async () => {
      for (const entry of remaining) {
        try {
          await this.#check(entry.key);
          passed.push(entry);
        } catch (error) {
          if (error.status !== 409) throw error;
          this.#refuse(entry.key, error.message);
        }
      }
    };
    await Promise.all(Array.from({ length: CONNECTIONS }, work));
    return passed;
  }

  #refuse(key, message) {
    const [count, reason] = this.#refused;
    this.#refused = [count + 1, reason ?? `${keyLabel(key)}: ${message}`];
  }
}
