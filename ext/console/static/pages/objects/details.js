// The panel of one object: its preview and properties, its versions, its tags, lock and shards.

import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount, formatTime } from "../../lib/format.js";
import { s3 } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button, copyButton } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { segmented } from "../../ui/form.js";
import { badge, facts } from "../../ui/layout.js";
import { emptyState, errorState, loadingState } from "../../ui/states.js";
import { publicGrants } from "../buckets/configuration.js";
import { headObject } from "./copy.js";
import { downloadObject } from "./download.js";
import { findObject } from "./listing.js";
import { lock } from "./lock.js";
import { baseName, keyText } from "./names.js";
import { preview } from "./preview.js";
import { confirmRemoval } from "./removal-dialog.js";
import { shards } from "./shards.js";
import { openShareDialog } from "./share.js";
import { readOnlyTags, tags } from "./tags.js";
import { versions } from "./versions.js";

const SECTIONS = { Overview: overview, Versions: versions, Tags: tags, Lock: lock, Shards: shards };
const READ_ONLY_SECTIONS = { Overview: overview, Versions: versions, Tags: readOnlyTags };
const ENCRYPTIONS = {
  AES256: "With the cluster's key (SSE-S3)",
  "aws:kms": "With a named key (SSE-KMS)",
};

/**
 * Opens the panel for a key in the `view` of a bucket or a snapshot, and resolves when it is closed.
 * `onChange` is called when the object changes.
 */
export function openDetails(view, key, onChange) {
  const { bucket, isReadOnly } = view;
  const sections = isReadOnly ? READ_ONLY_SECTIONS : SECTIONS;
  const content = h("div.stack");
  let loading = new AbortController();
  let entry; // a promise of the object as it was when the section was loaded
  async function show(name) {
    entry = findObject(bucket, key);
    entry.catch(() => null); // a deletion, which needs it, reports the error
    loading.abort();
    loading = new AbortController();
    const signal = AbortSignal.any([dialog.signal, loading.signal]);
    const changed = () => Promise.all([onChange(), show(name)]);
    fill(content, loadingState());
    const section = await sections[name]({ bucket, key, signal, changed, isReadOnly }).catch(
      (error) => signal.aborted || failure(error, () => show(name), isReadOnly),
    );
    if (!signal.aborted) fill(content, section);
  }
  async function remove() {
    if (await confirmRemoval(bucket, [(await entry) ?? { key, isDeleted: true }])) dialog.close();
    await onChange();
  }
  const restore = h("span");
  const names = Object.keys(sections).filter(
    (name) => name !== "Shards" || may("admin:InspectObject"),
  );
  const dialog = openDialog({
    kind: "drawer object-details",
    title: keyText(baseName(key)),
    subject: [isReadOnly && [badge("info", "Snapshot"), " "], keyText(`${view.label}/${key}`)],
    body: [
      h(
        "div.actions",
        button("Download", {
          icon: "download",
          kind: "primary",
          onclick: () => downloadObject(bucket, key),
        }),
        isReadOnly
          ? restore
          : [
              button("Share", { icon: "link", onclick: () => openShareDialog(bucket, key) }),
              button("Delete", { icon: "trash", kind: "danger", onclick: remove }),
            ],
      ),
      segmented("Section", {
        options: names.map((name) => [name, name]),
        value: names[0],
        onchange: show,
      }),
      content,
    ],
  });
  show(names[0]);
  if (isReadOnly)
    entry.then(
      (found) => fill(restore, found && view.restoreButton(found)),
      () => null,
    );
  return dialog.closed;
}

function failure(error, retry, isReadOnly) {
  if (error.status !== 404) return errorState(error, retry);
  const text = `If the bucket keeps versions, you can ${isReadOnly ? "download" : "restore"} it under Versions.`;
  return emptyState({ icon: "trash", title: "This object does not exist", text });
}

async function overview({ bucket, key, signal, isReadOnly }) {
  const headers = await headObject({ bucket, key }, signal);
  const [size, type] = [Number(headers["content-length"]), headers["x-stored-content-type"]];
  const acl = await s3("GET", { bucket, key, query: { acl: "" }, signal }).catch(() => null);
  const grants = isReadOnly ? [] : publicGrants(acl?.xml); // a snapshot is never public
  const content = await preview({ bucket, key, size, type, etag: headers.etag }, signal);
  const uri = `s3://${bucket}/${key}`;
  const copy = copyButton(uri, { label: "Copy the S3 URI", iconOnly: true, kind: "quiet small" });
  return [
    content,
    facts([
      ["Location", h("div.with-action", keyText(uri), copy)],
      [
        "Size",
        [formatBytes(size), size >= 1024 && h("span.muted", ` (${formatCount(size)} bytes)`)],
      ],
      ["Modified", formatTime(Date.parse(headers["last-modified"]))],
      ["Content type", keyText(type)],
      ["ETag", h("span.mono", headers.etag.replaceAll('"', ""))],
      grants.length > 0 && [
        "Access",
        [badge("warning", "Public"), ` Its ACL grants ${grants.join(", ")} to everyone.`],
      ],
      ...storage(headers),
      ...protection(headers),
      ...metadata(headers),
    ]),
  ];
}

function storage(headers) {
  const [storageClass, restore] = [headers["x-amz-storage-class"], headers["x-amz-restore"]];
  const until = Date.parse(/expiry-date="([^"]*)"/.exec(restore)?.[1]);
  return [
    storageClass && ["Storage class", storageClass],
    restore && ["Restored", until ? `Until ${formatTime(until)}` : "In progress"],
  ];
}

function protection(headers) {
  const encryption = headers["x-amz-server-side-encryption"];
  const retainUntil = Date.parse(headers["x-amz-object-lock-retain-until-date"]);
  const mode = headers["x-amz-object-lock-mode"]?.toLowerCase();
  const expiry = Date.parse(/expiry-date="([^"]*)"/.exec(headers["x-amz-expiration"])?.[1]);
  return [
    encryption && ["Encrypted", ENCRYPTIONS[encryption] ?? encryption],
    retainUntil && ["Locked until", `${formatTime(retainUntil)} (${mode} mode)`],
    headers["x-amz-object-lock-legal-hold"] === "ON" && ["Legal hold", "On"],
    expiry && ["Expires", formatTime(expiry)],
  ];
}

function metadata(headers) {
  return Object.entries(headers)
    .filter(([name]) => /^x-(amz-meta-|stored-(?!content-type))/.test(name))
    .map(([name, value]) => [keyText(name.replace("x-stored-", "")), value && keyText(value)]);
}
