// What the page of objects shows and offers for a snapshot, which can only be read and restored from.

import { h } from "../../lib/dom.js";
import { formatExactTime } from "../../lib/format.js";
import { href } from "../../lib/router.js";
import { may } from "../../lib/session.js";
import { button, copyButton } from "../../ui/button.js";
import { checkbox } from "../../ui/form.js";
import { banner, pageHeader } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { message } from "../../ui/text.js";
import { downloadArchive } from "../objects/download.js";
import { keyText } from "../objects/names.js";
import { askForPlan, placeOf, readPlan } from "../rewind/plan.js";
import { carryOut } from "../rewind/run.js";
import { findSnapshot, isSnapshot, isSnapshotName, shownSnapshot } from "./listing.js";

/** Resolves to the view of the snapshot that S3 shows under a name, or to null for a bucket. See BucketView. */
export async function findSnapshotView(name, signal) {
  if (!isSnapshotName(name)) return null;
  const snapshot = may("admin:ListSnapshots") ? await findSnapshot(name, signal) : null;
  const exists = snapshot !== null || (await isSnapshot(name, signal));
  return exists ? new SnapshotView(name, snapshot) : null;
}

class SnapshotView {
  isReadOnly = true;
  denialHint = message(
    "Reading a snapshot needs `admin:ReadSnapshot` for its bucket, and the permission to read the bucket itself.",
  );
  #snapshot; // null if the caller may not list snapshots

  constructor(readableName, snapshot) {
    this.bucket = readableName;
    this.label = snapshot ? `${snapshot.bucket} (${snapshot.name})` : readableName;
    this.#snapshot = snapshot;
  }

  header() {
    const crumbs = [{ label: "Buckets", href: href("/buckets") }];
    if (!this.#snapshot) {
      const text = "Restoring from it here needs a policy that allows `admin:ListSnapshots`.";
      return [pageHeader({ title: this.bucket, crumbs }), readOnlyNote(message(text))];
    }
    const { bucket, name, created_ms: time } = this.#snapshot;
    crumbs.push(
      { label: bucket, href: href(`/objects/${bucket}`) },
      { label: "Snapshots", href: href(`/buckets/${bucket}/snapshots`) },
    );
    const actions = copyButton(this.bucket, { label: "Copy its name for S3 clients" });
    return [
      pageHeader({ title: `Snapshot ${name}`, crumbs, actions }),
      readOnlyNote(`It shows the bucket ${bucket} as it was on ${formatExactTime(time)}.`),
    ];
  }

  attach() {}

  directoryActions({ prefix }) {
    const label = prefix ? "Restore this directory" : "Restore everything";
    return [
      this.restoreButton({ key: prefix, isDirectory: true }, label),
      button("Download as ZIP", {
        icon: "download",
        onclick: () => downloadArchive(this.bucket, prefix),
      }),
    ];
  }

  entryItems(_, entry) {
    const onclick = () => this.#restore(entry);
    return [this.#canRestore(entry) && { label: "Restore", icon: "history", onclick }];
  }

  selectionButtons() {
    return [];
  }

  emptyState({ prefix }) {
    return emptyState({ title: `${prefix ? "This directory" : "The bucket"} was empty` });
  }

  /** Returns the button that restores an entry, or false if that is impossible. */
  restoreButton(entry, label = "Restore") {
    const onclick = () => this.#restore(entry);
    return this.#canRestore(entry) && button(label, { icon: "history", onclick });
  }

  #canRestore({ isDeleted }) {
    return Boolean(this.#snapshot) && may("admin:RewindBucket") && !isDeleted;
  }

  async #restore({ key, isDirectory }) {
    const { bucket, name } = this.#snapshot;
    const goal = { bucket, snapshot: name, prefix: key };
    const plan = isDirectory
      ? await askAboutNewObjects(goal)
      : await readPlan({ ...goal, is_one_key: true, only_adds: true });
    if (!plan) return;
    await shownSnapshot(this.#snapshot).confirm();
    await carryOut("Restore", plan);
  }
}

function readOnlyNote(text) {
  return banner("info", h("p", h("strong", "This is a read-only snapshot. "), text));
}

function askAboutNewObjects(goal) {
  return askForPlan({
    title: `Restore from the snapshot ${goal.snapshot}`,
    subject: keyText(placeOf(goal)),
    body: [
      h(
        "p",
        "Objects that were deleted since the snapshot come back. Objects that were changed since are replaced by those of the snapshot.",
      ),
      checkbox("Delete the objects that were added since", {
        name: "deletesNew",
        hint: "Otherwise they are kept.",
      }),
    ],
    goalOf: ({ deletesNew }) => ({ ...goal, only_adds: !deletesNew }),
  });
}
