// The dialog that renames, moves or copies the entries of a directory.

import { ApiError } from "../../lib/api.js";
import { fill, h, patch, uniqueId } from "../../lib/dom.js";
import { formatPercent, plural, sentence } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { textOf } from "../../lib/s3.js";
import { formDialog } from "../../ui/dialog.js";
import { checkbox, field, unlessUnchanged } from "../../ui/form.js";
import { meter } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { readSetting, readVersioning } from "../buckets/configuration.js";
import { listBuckets } from "../buckets/page.js";
import { listObjects } from "./listing.js";
import { baseName, entryList, keyText } from "./names.js";
import { Relocation } from "./relocation.js";

const PAST = { Rename: "Renamed", Move: "Moved", Copy: "Copied" };
const MOST_SUGGESTED = 100;

/**
 * Opens the dialog for entries of the directory `prefix`. `verb` is "Rename", "Move" or "Copy".
 * Resolves when it has closed, and no more requests are being sent.
 */
export async function openRelocation(verb, { bucket, prefix, entries }) {
  const [isMove, past, status] = [verb !== "Copy", PAST[verb], h("div.stack", { hidden: true })];
  const relocation = new Relocation(bucket, {
    isMove,
    onProgress: () => patch(status, progress(relocation, past)),
  });
  const summary = () => `${past} ${plural(relocation.count, "object")}.`;
  async function action(values, signal) {
    const planned = plan(entries, prefix, values);
    const destination = values.bucket?.trim() ?? bucket;
    status.hidden = false;
    fill(status, progress(relocation, past));
    try {
      await relocation.run(planned, { destination, replaces: values.replaces, signal });
    } catch (error) {
      const isOutage = error.status === 0 || error.status >= 500;
      if (!isOutage) throw error;
      const advice = `${summary()} Nothing is lost. Choose ${verb} again to continue.`;
      throw new ApiError(error.status, `${sentence(error.message)} ${advice}`);
    } finally {
      fill(status, refusals(relocation.refused, prefix));
      status.hidden = !relocation.refused.count;
    }
    const { count } = relocation.refused;
    if (!count) return;
    const rest = `${plural(count, "object")} could not be ${past.toLowerCase()}.`;
    throw new ApiError(409, relocation.count ? `${summary()} ${rest}` : rest);
  }
  const [only] = entries.length === 1 ? entries : [];
  const isDone = await formDialog({
    title: `${verb} ${only ? "this item" : plural(entries.length, "item")}`,
    body: [
      entryList(entries),
      verb !== "Rename" && placeInputs(bucket, prefix),
      only && nameInput(baseName(only.key)),
      checkbox("Replace objects that have the same name", {
        name: "replaces",
        hint: "They are lost, unless their bucket keeps versions.",
      }),
      await notes(bucket, isMove),
      status,
    ],
    submit: verb,
    action,
  });
  if (isDone || relocation.count) toast(summary(), isDone ? "ok" : "warning");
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
    readVersioning(bucket).catch(() => ""),
    readSetting(bucket, "object-lock").catch(() => null),
  ]);
  const isLocking = textOf(lock?.xml, "ObjectLockEnabled") === "Enabled";
  const sentences = [
    versioning && "Only current versions are copied.",
    versioning && isMove && "The history stays under the old name.",
    isLocking && isMove && "So do locked versions.",
    isLocking && "A copy does not inherit a retention or a legal hold.",
    "Access follows the policies for the new name, and ACLs are not copied.",
  ];
  return h("p.hint", sentences.filter(Boolean).join(" "));
}

// Returns the entries, each with the key or the prefix `to` that it gets.
function plan(entries, prefix, values) {
  const typed = unlessUnchanged(values.prefix ?? prefix, prefix);
  const directory = typed === prefix ? prefix : typed.replace(/^\/+/, "").replace(/[^/]$/, "$&/");
  if (values.name?.includes("/")) throw new ApiError(400, "A name cannot contain a slash.");
  return entries.map((entry) => {
    const old = entry.key.slice(prefix.length, entry.isDirectory ? -1 : undefined);
    const name = unlessUnchanged(values.name ?? old, old);
    return { ...entry, to: directory + name + (entry.isDirectory ? "/" : "") };
  });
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
