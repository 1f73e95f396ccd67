// The dialog that renames, moves or copies the entries of a listing.

import { ApiError, apiEvents, isOutage } from "../../lib/api.js";
import { fill, h, patch, uniqueId } from "../../lib/dom.js";
import { formatPercent, plural, sentence } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { textOf } from "../../lib/s3.js";
import { beginUnfinished, endUnfinished } from "../../lib/unfinished.js";
import { confirmDialog, formDialog, submitButton } from "../../ui/dialog.js";
import { checkbox, field, formValues } from "../../ui/form.js";
import { meter } from "../../ui/layout.js";
import { longList } from "../../ui/long-list.js";
import { toast } from "../../ui/toast.js";
import { readSetting, readVersioningIfAllowed } from "../buckets/configuration.js";
import { listBuckets } from "../buckets/page.js";
import { isCurrent } from "./census.js";
import {
  commonParent,
  plan,
  requireDisjoint,
  requireDistinct,
  requireTypedWell,
  withNewKeys,
} from "./destinations.js";
import { expand } from "./expansion.js";
import { Inventory } from "./inventory.js";
import { listObjects } from "./listing.js";
import { baseName, entryList, keyLabel, keyText, parentOf } from "./names.js";
import { Relocation } from "./relocation.js";
import { Replacements } from "./replacements.js";

const PAST = { Rename: "Renamed", Move: "Moved", Copy: "Copied" };
const MOST_SUGGESTED = 100;
const WAY_OUT = "Take the directories in it one by one, or use an S3 client.";

/**
 * Opens the dialog for entries of which none lies in another. `verb` is "Rename", "Move" or "Copy".
 * Resolves when it has closed, and no more requests are being sent.
 */
export function openRelocation(verb, bucket, entries) {
  return new RelocationDialog(verb, bucket, entries).open();
}

class RelocationDialog {
  #status = h("div.stack", { hidden: true });
  #preview = h("div");
  #inventory = new Inventory({ wayOut: WAY_OUT, onChange: () => this.#showDestination() });
  #replacements = new Replacements(() => this.#holdSubmit());
  #agreed = null; // the last destination that was free, or into which the user has chosen to merge
  #hasSessionEnded = false; // while objects were being taken

  constructor(verb, bucket, entries) {
    Object.assign(this, { verb, bucket, entries, past: PAST[verb] });
    this.prefix = commonParent(entries);
    this.submit = submitButton(verb);
    this.inputs = this.#inputs();
    this.relocation = new Relocation(bucket, {
      isMove: verb !== "Copy",
      onProgress: () => patch(this.#status, progress(this.relocation, this.past)),
    });
  }

  async open() {
    const { verb, bucket, entries, relocation } = this;
    const hints = await notes(bucket, relocation.isMove);
    const row = { label: `To be ${this.past.toLowerCase()}`, noun: "object", selects: isCurrent };
    this.#inventory.take((signal) => expand(bucket, entries, { signal }), [row]);
    const isDone = await formDialog({
      title: `${verb} ${entries.length === 1 ? "this item" : plural(entries.length, "item")}`,
      body: [
        entryList(bucket, entries, "Source"),
        this.#inventory.element,
        this.inputs,
        hints,
        this.#status,
      ],
      submit: this.submit,
      freezes: true,
      action: (values, signal) => this.#confirm(values, signal),
      onFailure: () => this.#showDestination(),
    });
    endUnfinished();
    this.#inventory.clear();
    if (this.#hasSessionEnded) {
      const rest = `The session has ended before the rest. ${this.#wayOn}`;
      toast(`${this.#summary} ${rest}`, "warning", { isLasting: true });
    } else if (isDone || relocation.count) {
      toast(this.#summary, isDone ? "ok" : "warning");
    }
  }

  get #summary() {
    return `${this.past} ${plural(this.relocation.count, "object")}.`;
  }

  get #wayOn() {
    return `Nothing is lost, but some objects may have both names. Choose ${this.verb} again to continue.`;
  }

  #inputs() {
    const { verb, bucket, entries, prefix } = this;
    return h(
      "div.stack",
      { oninput: () => this.#showDestination() },
      verb !== "Rename" && placeInputs(bucket, prefix),
      entries.length === 1 && nameInput(baseName(entries[0].key)),
      entries.some((entry) => parentOf(entry) !== prefix) &&
        checkbox("Keep the directories in their paths", { name: "keepsPaths" }),
      this.#preview,
      checkbox("Replace objects that have the same name", {
        name: "replaces",
        hint: "They are lost, unless their bucket keeps versions or a snapshot has them.",
      }),
      this.#replacements.element,
    );
  }

  #showDestination() {
    const values = formValues(this.inputs);
    const { destination, planned } = plan(this.bucket, this.entries, values);
    const targets = planned.map(({ to }) => ({ key: to }));
    fill(
      this.#preview,
      h("p.muted", "Destination"),
      entryList(destination, targets, "Destination"),
    );
    const objects = this.#inventory.entries;
    if (values.replaces && objects) {
      this.#replacements.show(destination, planned, this.relocation.remaining(objects));
    } else {
      this.#replacements.clear();
    }
  }

  #holdSubmit() {
    this.submit.disabled = !this.#inventory.entries || !this.#replacements.etags;
  }

  async #confirm(values, signal) {
    const replaced = this.#replacements.etags;
    const { destination, planned } = plan(this.bucket, this.entries, values);
    requireTypedWell(this.entries, values);
    requireDistinct(planned);
    if (destination === this.bucket) requireDisjoint(planned);
    const place = JSON.stringify([destination, planned]);
    if (place !== this.#agreed) {
      if (this.relocation.hasCopied) {
        const problem = "Objects are at the former destination already.";
        throw new ApiError(409, `${problem} Go on with that, or cancel.`);
      }
      await confirmMerge(destination, planned, signal);
      this.#agreed = place;
    }
    beginUnfinished(`${this.#describe(destination, planned)} has stopped halfway. ${this.#wayOn}`);
    const objects = withNewKeys(this.#inventory.entries, planned);
    await this.#run(objects, { destination, replaced, signal });
    endUnfinished();
    const { refused, count } = this.relocation;
    if (!refused.length) return;
    const rest = `${plural(refused.length, "object")} could not be ${this.past.toLowerCase()}.`;
    throw new ApiError(409, count ? `${this.#summary} ${rest}` : rest);
  }

  #describe(destination, [{ key, to }, ...others]) {
    const [source, target] = [`${this.bucket}/${key}`, `${destination}/${to}`].map(keyLabel);
    const more = others.length ? `, and of ${plural(others.length, "other item")},` : "";
    return `The ${this.verb.toLowerCase()} of ${source} to ${target}${more}`;
  }

  async #run(objects, options) {
    const { relocation } = this;
    const noteEnd = () => (this.#hasSessionEnded = true);
    fill(this.#status, progress(relocation, this.past)).hidden = false;
    apiEvents.addEventListener("unauthenticated", noteEnd);
    try {
      await relocation.run(objects, options);
    } catch (error) {
      if (!isOutage(error)) throw error;
      throw new ApiError(
        error.status,
        `${sentence(error.message)} ${this.#summary} ${this.#wayOn}`,
      );
    } finally {
      apiEvents.removeEventListener("unauthenticated", noteEnd);
      fill(this.#status, refusals(relocation.refused, this.prefix));
      this.#status.hidden = !relocation.refused.length;
    }
  }
}

function nameInput(value) {
  return field("New name", { name: "name", value, required: value !== "" });
}

// Suggestions are a convenience, so a caller who may not list something simply gets none.
function placeInputs(bucket, prefix) {
  const [buckets, directories] = [0, 1].map(() => h("datalist", { id: uniqueId() }));
  const options = (values) => values.map((value) => h("option", { value }));
  const place = { bucket, prefix };
  async function suggest() {
    const request = { ...place, delimiter: "/", limit: MOST_SUGGESTED };
    const { entries } = await listObjects(request).catch(() => ({ entries: [] }));
    fill(directories, options(entries.filter((one) => one.isDirectory).map(({ key }) => key)));
  }
  const suggestSoon = debounce(suggest);
  const input = (label, name, list, more) => {
    const oninput = ({ target }) => {
      place[name] = target.value;
      suggestSoon();
    };
    return field(label, { name, value: place[name], list: list.id, oninput, ...more });
  };
  listBuckets()
    .catch(() => null)
    .then((rows) => fill(buckets, options((rows ?? []).map((row) => row.bucket))));
  suggest();
  return [
    input("To the bucket", "bucket", buckets, { required: true }),
    input("To the directory", "prefix", directories, {
      placeholder: "The top of the bucket",
      hint: "Such as photos/2026/. It need not exist.",
    }),
    buckets,
    directories,
  ];
}

async function notes(bucket, isMove) {
  const [versioning, lock] = await Promise.all([
    readVersioningIfAllowed(bucket).catch(() => null),
    readSetting(bucket, "object-lock").catch(() => null),
  ]);
  const isLocking = textOf(lock?.xml, "ObjectLockEnabled") === "Enabled";
  const sentences = [
    versioning === null && "If the bucket keeps versions, only the current ones are copied.",
    versioning && "Only current versions are copied.",
    versioning && isMove && "The history stays under the old name.",
    isLocking && isMove && "Locked objects stay where they are.",
    isLocking && !isMove && "A copy does not inherit a retention or a legal hold.",
    "Access follows the policies for the new name, and ACLs are not copied.",
  ];
  return h("p.hint", sentences.filter(Boolean).join(" "));
}

// A merge cannot be undone by another rename. The question is also asked if the caller may not know.
async function confirmMerge(bucket, planned, signal) {
  const mayExist = ({ to }) =>
    listObjects({ bucket, prefix: to, limit: 1, signal }).then(
      ({ entries }) => entries.length > 0,
      (error) => error.status === 403 || Promise.reject(error),
    );
  const directories = planned.filter(({ isDirectory }) => isDirectory);
  const answers = await Promise.all(directories.map(mayExist));
  const taken = directories.filter((_, index) => answers[index]).map(({ to }) => ({ key: to }));
  if (!taken.length) return;
  const isAgreed = await confirmDialog({
    title: "Merge the directories?",
    body: [
      entryList(bucket, taken),
      h("p", "The objects will be mixed with those that are there already."),
    ],
    submit: "Merge",
  });
  if (!isAgreed) throw new ApiError(409, "Nothing was done. Choose another name or another place.");
}

function progress({ count, partial }, past) {
  const line = ([key, fraction]) =>
    h("p.muted", keyText(baseName(key)), `: ${formatPercent(fraction)}`);
  return [
    meter(null, { label: "Progress" }),
    h("p.muted", `${past} ${plural(count, "object")} so far. Keep this dialog open.`),
    [...partial].map(line),
  ];
}

function refusals(refused, prefix) {
  const line = ({ key, reason }) => [
    keyText(key.slice(prefix.length)),
    h("span.muted", `: ${sentence(reason)}`),
  ];
  return longList("Left out", refused, line);
}
