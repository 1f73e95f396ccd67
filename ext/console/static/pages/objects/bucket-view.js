// What the page of objects shows and offers for a bucket, as opposed to a snapshot.

import { navigate } from "../../lib/router.js";
import { s3 } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { formDialog } from "../../ui/dialog.js";
import { field } from "../../ui/form.js";
import { emptyState } from "../../ui/states.js";
import { bucketHeader } from "../buckets/header.js";
import { historyLink } from "../logs/history.js";
import { openRewind } from "../rewind/goal.js";
import { downloadArchive } from "./download.js";
import { acceptDrops, pickFiles } from "./files.js";
import { keyText, requireNoDots } from "./names.js";
import { checkNullVersion } from "./null-version.js";
import { openRelocation } from "./relocation-dialog.js";
import { confirmRemoval } from "./removal-dialog.js";
import { openShareDialog } from "./share.js";
import { enqueueUploads, uploadEvents } from "./uploads.js";

const UPLOAD_RELOAD_MS = 700;

/** The methods take the directory on display, which has a `bucket`, a `prefix`, a `signal` and `load`. */
export class BucketView {
  isReadOnly = false;

  constructor(bucket) {
    this.bucket = bucket;
    this.label = bucket;
  }

  /** Resolves to the top of the page. */
  header(signal) {
    return bucketHeader(this.bucket, "objects", signal);
  }

  /** Lets the directory accept dropped files, and show the uploaded ones. */
  attach(directory) {
    const { bucket, prefix, signal } = directory;
    acceptDrops(signal, keyText(`${bucket}/${prefix}`), (files) =>
      enqueueUploads(bucket, prefix, files),
    );
    reloadAfterUploads(directory);
  }

  /** Returns the buttons above the table. */
  directoryActions(directory) {
    const { bucket, prefix } = directory;
    const pick = (options) => async () => enqueueUploads(bucket, prefix, await pickFiles(options));
    return [
      button("Upload files", { icon: "upload", kind: "primary", onclick: pick() }),
      button("Upload directory", { icon: "directory", onclick: pick({ directory: true }) }),
      menu("More actions for this directory", directoryItems(directory), {
        icon: "more",
        iconOnly: true,
      }),
    ];
  }

  /** Returns the items of an entry's menu that follow its details and its download. */
  entryItems(directory, entry) {
    const { key, isDirectory, isDeleted } = entry;
    const share = () => openShareDialog(this.bucket, key);
    const relocation = (label, icon) =>
      canRelocate(entry) && { label, icon, onclick: () => relocate(directory, label, [entry]) };
    return [
      !isDirectory && !isDeleted && { label: "Share", icon: "link", onclick: share },
      relocation("Rename", "edit"),
      relocation("Move", "move"),
      relocation("Copy", "copy"),
      isDirectory && rewindItem(directory, key),
      { label: "Delete", icon: "trash", kind: "danger", onclick: () => remove(directory, [entry]) },
    ];
  }

  /** Returns the buttons for the selected entries that follow their download. */
  selectionButtons(directory, entries) {
    const movable = entries.filter(canRelocate);
    const relocation = (label, icon) =>
      movable.length > 0 &&
      button(label, { icon, kind: "small", onclick: () => relocate(directory, label, movable) });
    const onclick = () => remove(directory, entries);
    return [
      relocation("Move", "move"),
      relocation("Copy", "copy"),
      button("Delete", { icon: "trash", kind: "small danger", onclick }),
    ];
  }

  /** Returns what an empty directory shows. */
  emptyState({ prefix }) {
    return emptyState({
      icon: "upload",
      tone: "info",
      title: prefix ? "This directory is empty" : "This bucket is empty",
      text: "Drop files or directories of any size here to upload them.",
    });
  }
}

function directoryItems(directory) {
  const { bucket, prefix } = directory;
  return [
    { label: "New directory", icon: "plus", onclick: () => createDirectory(directory) },
    { label: "Download as ZIP", icon: "download", onclick: () => downloadArchive(bucket, prefix) },
    {
      label: "What takes the space",
      icon: "overview",
      onclick: () => navigate(`/buckets/${bucket}/usage`, { prefix }),
    },
    may("admin:GetHistory") && {
      label: "Who deleted what",
      icon: "logs",
      onclick: () => (location.hash = historyLink(bucket, prefix)),
    },
    rewindItem(directory, prefix),
    { label: "Refresh", icon: "refresh", onclick: () => directory.load() },
  ];
}

// An object that is named like the directory has no name of its own, and moves only with it.
function canRelocate({ key, isDirectory, isDeleted }) {
  return !isDeleted && (isDirectory || !key.endsWith("/"));
}

async function relocate(directory, verb, entries) {
  await openRelocation(verb, directory.bucket, entries);
  await directory.load();
}

function rewindItem(directory, prefix) {
  const onclick = async () => {
    await openRewind(directory.bucket, prefix);
    await directory.load();
  };
  return may("admin:RewindBucket") && { label: "Rewind", icon: "history", onclick };
}

async function remove(directory, entries) {
  await confirmRemoval(directory.bucket, entries);
  await directory.load(); // even a cancelled removal may have deleted some objects
}

function reloadAfterUploads(directory) {
  let timer = null;
  const reload = () => {
    timer = null;
    directory.load();
  };
  const onStored = ({ detail: { bucket, key } }) => {
    if (bucket !== directory.bucket || !key.startsWith(directory.prefix)) return;
    timer ??= setTimeout(reload, UPLOAD_RELOAD_MS);
  };
  uploadEvents.addEventListener("stored", onStored, { signal: directory.signal });
}

function createDirectory({ bucket, prefix }) {
  const hint = "S3 has no directories. This stores an empty object whose key ends with a slash.";
  return formDialog({
    title: "New directory",
    subject: ["In ", keyText(`${bucket}/${prefix}`)],
    body: field("Name", { name: "name", required: true, hint }),
    submit: "Create",
    action: async ({ name }, signal) => {
      requireNoDots(name);
      const key = `${prefix}${name.replace(/\/$/, "")}/`;
      await checkNullVersion(bucket, key, signal);
      const headers = { "If-None-Match": "*" }; // an object with this key may hold data
      await s3("PUT", { bucket, key, headers, body: new Blob() }).catch((error) => {
        if (error.status !== 412) throw error;
      });
      navigate(`/objects/${bucket}`, { prefix: key });
    },
  });
}
