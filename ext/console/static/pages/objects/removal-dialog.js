// The dialog that deletes objects and whole directories.

import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { Shown } from "../../lib/shown.js";
import { confirmDialog, submitButton } from "../../ui/dialog.js";
import { checkbox } from "../../ui/form.js";
import { toast } from "../../ui/toast.js";
import { readVersioningIfAllowed } from "../buckets/configuration.js";
import { snapshotException } from "../snapshots/listing.js";
import { expand } from "./expansion.js";
import { entryList } from "./names.js";
import { Removal } from "./removal.js";

/** Asks, and then deletes the entries of a listing. Resolves to true if all that was listed is gone. */
export async function confirmRemoval(bucket, entries) {
  const readVersioning = () => readVersioningIfAllowed(bucket);
  const [versioning, exception] = await Promise.all([
    readVersioning(),
    snapshotException(bucket, "except from a snapshot"),
  ]);
  const submit = submitButton("Delete", { danger: true });
  const removal = new Removal(bucket, () => (submit.disabled = !removal.inventory.entries));
  const consequence = h("p");
  function prepare(withVersions) {
    const text = withVersions
      ? `Nothing of this can be restored${exception}.`
      : describeConsequence(versioning, exception);
    fill(consequence, `${text} What is written from now on is kept.`);
    removal.prepare((signal) => expand(bucket, entries, { withVersions, signal }), {
      withVersions,
    });
  }
  prepare(false);
  const isDone = await confirmDialog({
    title: entries.length > 1 ? `Delete ${plural(entries.length, "item")}?` : "Delete this item?",
    body: [
      entryList(bucket, entries),
      removal.inventory.element,
      consequence,
      versioning &&
        checkbox("Delete all versions, too", {
          hint: `This cannot be undone${exception}.`,
          onchange: ({ target }) => prepare(target.checked),
        }),
      removal.element,
    ],
    submit,
    freezes: true,
    shown: new Shown("The bucket's versioning has changed", versioning, readVersioning),
    action: (_, signal) => removal.run(signal),
  });
  removal.inventory.clear();
  if (removal.hasDeleted) toast(`Deleted ${removal.summary}.`, isDone ? "ok" : "warning");
  return isDone;
}

function describeConsequence(versioning, exception) {
  if (versioning === null) {
    return "This can be undone only if the bucket keeps versions or snapshots, which your policies do not let you see.";
  }
  const consequences = {
    Enabled: "The bucket keeps versions, so deleted objects can be restored.",
    Suspended: `Versioning is suspended. What was written without versioning cannot be restored${exception}.`,
  };
  return consequences[versioning] ?? `This cannot be undone${exception}.`;
}
