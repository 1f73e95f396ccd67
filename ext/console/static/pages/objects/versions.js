// The versions of an object, which can be downloaded, restored and deleted.

import { ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatExactTime } from "../../lib/format.js";
import { s3 } from "../../lib/s3.js";
import { Shown } from "../../lib/shown.js";
import { button, menu } from "../../ui/button.js";
import { confirmDialog } from "../../ui/dialog.js";
import { badge } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { toast } from "../../ui/toast.js";
import { readVersioningIfAllowed } from "../buckets/configuration.js";
import { snapshotException } from "../snapshots/listing.js";
import { copyObject, headObject } from "./copy.js";
import { downloadObject } from "./download.js";
import { listVersions } from "./listing.js";
import { keyText } from "./names.js";

const PAGE_SIZE = 50;

/** Renders the section. `changed` must be called after a change. */
export async function versions({ bucket, key, signal, changed, isReadOnly }) {
  const [list, more] = [h("ol.versions"), h("div")];
  let shown; // the newest version, which a restored one supersedes
  async function load(cursor) {
    const { entries, next } = await listVersions({
      bucket,
      prefix: key,
      limit: PAGE_SIZE,
      cursor,
      signal,
    });
    const own = entries.filter((entry) => entry.key === key);
    shown ??= new Shown("The object has changed", own[0], () => findNewest(bucket, key));
    list.append(...own.map((version) => row(bucket, version, { shown, changed, isReadOnly })));
    fill(more, next?.key === key && button("Show older versions", { onclick: () => load(next) }));
    return own;
  }
  const found = await load();
  if (!found.length) return emptyState({ icon: "history", title: "This object has no versions" });
  const hasNoHistory = found.length === 1 && found[0].versionId === "null";
  const isUnversioned =
    hasNoHistory &&
    !isReadOnly &&
    ["", "Suspended"].includes(await readVersioningIfAllowed(bucket, signal));
  const hint =
    "Turn on versioning in the bucket's settings to keep what is overwritten or deleted.";
  return [list, more, isUnversioned && h("p.hint", hint)];
}

async function findNewest(bucket, key) {
  const { entries } = await listVersions({ bucket, prefix: key, limit: 1 });
  return entries.find((entry) => entry.key === key);
}

function row(bucket, version, { shown, changed, isReadOnly }) {
  const { key, versionId, isLatest, isDeleted } = version;
  const time = formatExactTime(version.modified);
  const subject = keyText(`${bucket}/${key}`);
  async function erase() {
    if (versionId === "null" && !(await isStillStored(bucket, version))) {
      await changed();
      throw new ApiError(409, "This version has been replaced meanwhile, so nothing was deleted.");
    }
    await s3("DELETE", { bucket, key, query: { versionId } });
  }
  async function copyBack() {
    await shown.confirm().catch(async (error) => {
      await changed();
      throw error;
    });
    await copyToTop(bucket, version);
  }
  async function restore() {
    if (!isDeleted && !(await confirmUnlessVersioned(bucket, subject))) return;
    await (isDeleted ? erase() : copyBack());
    toast(isDeleted ? "The deletion is undone." : `Restored the version of ${time}.`);
    await changed();
  }
  async function remove() {
    const body = `The version ${versionId} of ${time} will be deleted for good${await snapshotException(bucket, "unless a snapshot has it")}.`;
    const title = "Delete this version?";
    if (await confirmDialog({ title, subject, body, submit: "Delete", action: erase })) {
      await changed();
    }
  }
  return h(
    "li",
    h(
      "div",
      h(
        "p.row",
        h("strong", time),
        isLatest && !isDeleted && badge("ok", "Current"),
        isDeleted && badge("neutral", "Deleted"),
      ),
      h(
        "p.muted.small",
        !isDeleted && `${formatBytes(version.size)} · `,
        h("span.mono", versionId),
      ),
    ),
    !isReadOnly &&
      isLatest === isDeleted &&
      button(isDeleted ? "Undo" : "Restore", { icon: "history", kind: "small", onclick: restore }),
    menu(`Actions for the version of ${time}`, [
      !isDeleted && {
        label: "Download",
        icon: "download",
        onclick: () => downloadObject(bucket, key, versionId),
      },
      !isReadOnly && { label: "Delete for good", icon: "trash", kind: "danger", onclick: remove },
    ]),
  );
}

// Every write without versioning has the id "null", so that id alone does not identify a version.
async function isStillStored(bucket, { key, versionId, modified, size }) {
  let cursor = null;
  do {
    const { entries, next } = await listVersions({ bucket, prefix: key, limit: PAGE_SIZE, cursor });
    const found = entries.find((entry) => entry.key === key && entry.versionId === versionId);
    if (found) return found.modified === modified && found.size === size;
    cursor = next;
  } while (cursor?.key === key);
  return false;
}

async function confirmUnlessVersioned(bucket, subject) {
  const versioning = await readVersioningIfAllowed(bucket);
  if (versioning === "Enabled") return true;
  const condition =
    versioning === null
      ? "Your policies do not let you see whether versioning is suspended. If it is"
      : "While versioning is suspended";
  return confirmDialog({
    title: "Restore this version?",
    subject,
    body: `${condition}, this replaces the version "null" for good${await snapshotException(bucket, "unless a snapshot has it")}. That is what was last written without versioning.`,
    submit: "Restore",
  });
}

// Restores a version by copying it within the cluster, so that the newer ones are kept.
async function copyToTop(bucket, { key, versionId }) {
  const source = { bucket, key, versionId };
  await copyObject({ ...source, headers: await headObject(source) }, { bucket, key });
}
