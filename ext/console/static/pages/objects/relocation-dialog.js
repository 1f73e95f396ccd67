// The dialog that renames, moves or copies the entries of a directory.

import { ApiError, apiEvents, isOutage } from "../../lib/api.js";
import { fill, h, patch, uniqueId } from "../../lib/dom.js";
import { formatPercent, plural, sentence } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { textOf } from "../../lib/s3.js";
import { confirmDialog, formDialog } from "../../ui/dialog.js";
import { checkbox, field, formValues } from "../../ui/form.js";
import { meter } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { readSetting, readVersioningIfAllowed } from "../buckets/configuration.js";
import { listBuckets } from "../buckets/page.js";
import { listObjects } from "./listing.js";
import { baseName, entryList, keyText, parentOf, requireNoDots } from "./names.js";
import { Relocation, requireDisjoint } from "./relocation.js";
import { Replacements } from "./replacements.js";

const PAST = { Rename: "Renamed", Move: "Moved", Copy: "Copied" };
const MOST_SUGGESTED = 100;

/**
 * Opens the dialog for entries of one directory. `verb` is "Rename", "Move" or "Copy". Resolves when it
 * has closed, and no more requests are being sent.
 */
export async function openRelocation(verb, bucket, entries) {
  const [isMove, past, status] = [verb !== "Copy", PAST[verb], h("div.stack", { hidden: true })];
  const prefix = parentOf(entries[0]);
  const relocation = new Relocation(bucket, {
    isMove,
    onProgress: () => patch(status, progress(relocation, past)),
  });
  const summary = () => `${past} ${plural(relocation.count, "object")}.`;
  const replacements = new Replacements();
  let agreed = null; // the last destination that was free, or into which the user has chosen to merge
  let hasSessionEnded = false; // while objects were being taken
  const noteEnd = () => (hasSessionEnded = true);
  async function action(values, signal) {
    const { destination, planned } = plan(bucket, entries, values);
    requireTypedWell(prefix, entries, values);
    if (destination === bucket) requireDisjoint(planned);
    const place = JSON.stringify([destination, planned]);
    if (place !== agreed) {
      if (relocation.hasCopied) {
        throw new ApiError(
          409,
          "Objects are at the former destination already. Go on with that, or cancel.",
        );
      }
      await confirmMerge(destination, planned, signal);
      agreed = place;
    }
    await replacements.confirm();
    status.hidden = false;
    fill(status, progress(relocation, past));
    apiEvents.addEventListener("unauthenticated", noteEnd);
    try {
      await relocation.run(planned, { destination, replaces: values.replaces, signal });
    } catch (error) {
      if (!isOutage(error)) throw error;
      const advice = `${summary()} Nothing is lost. Choose ${verb} again to continue.`;
      throw new ApiError(error.status, `${sentence(error.message)} ${advice}`);
    } finally {
      apiEvents.removeEventListener("unauthenticated", noteEnd);
      fill(status, refusals(relocation.refused, prefix));
      status.hidden = !relocation.refused.count;
    }
    const { count } = relocation.refused;
    if (!count) return;
    const rest = `${plural(count, "object")} could not be ${past.toLowerCase()}.`;
    throw new ApiError(409, relocation.count ? `${summary()} ${rest}` : rest);
  }
  const [only] = entries.length === 1 ? entries : [];
  const preview = h("div");
  const inputs = h(
    "div.stack",
    { oninput: showDestination },
    verb !== "Rename" && placeInputs(bucket, prefix),
    only && nameInput(baseName(only.key)),
    preview,
    checkbox("Replace objects that have the same name", {
      name: "replaces",
      hint: "They are lost, unless their bucket keeps versions.",
    }),
    replacements.element,
  );
  function showDestination() {
    const values = formValues(inputs);
    const { destination, planned } = plan(bucket, entries, values);
    const targets = planned.map(({ to }) => ({ key: to }));
    fill(preview, h("p.muted", "Destination"), entryList(destination, targets, "Destination"));
    replacements.show(destination, values.replaces ? planned : []);
  }
  showDestination();
  const isDone = await formDialog({
    title: `${verb} ${only ? "this item" : plural(entries.length, "item")}`,
    body: [entryList(bucket, entries, "Source"), inputs, await notes(bucket, isMove), status],
    submit: verb,
    action,
    onFailure: showDestination,
  });
  if (hasSessionEnded) {
    const rest = `The session has ended before the rest. Nothing is lost, but some objects may have both names. Choose ${verb} again to continue.`;
    toast(`${summary()} ${rest}`, "warning", { isLasting: true });
  } else if (isDone || relocation.count) {
    toast(summary(), isDone ? "ok" : "warning");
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

// Returns the bucket `destination`, and as `planned` the entries, each with its new key or prefix `to`.
function plan(bucket, entries, values) {
  const prefix = parentOf(entries[0]);
  const typed = values.prefix ?? prefix;
  const directory = typed === prefix ? prefix : typed.replace(/^\/+/, "").replace(/[^/]$/, "$&/");
  const planned = entries.map((entry) => {
    const name = values.name ?? baseName(entry.key);
    return { ...entry, to: directory + name + (entry.isDirectory ? "/" : "") };
  });
  return { destination: values.bucket?.trim() ?? bucket, planned };
}

// What was not edited may be as odd as S3 allows.
function requireTypedWell(prefix, [{ key }], values) {
  if (values.name?.includes("/")) throw new ApiError(400, "A name cannot contain a slash.");
  if (values.name !== baseName(key)) requireNoDots(values.name ?? "");
  if (values.prefix !== prefix) requireNoDots(values.prefix ?? "");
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

function refusals({ count, first }, prefix) {
  const line = ({ key, reason }) =>
    h("li", keyText(key.slice(prefix.length)), h("span.muted", `: ${sentence(reason)}`));
  const more = count - first.length;
  return h(
    "ul.entry-list",
    { "aria-label": "Left out" },
    first.map(line),
    more > 0 && h("li.muted", `and ${more} more`),
  );
}
