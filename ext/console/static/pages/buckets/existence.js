// Creates and deletes buckets.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { href, navigate } from "../../lib/router.js";
import { s3 } from "../../lib/s3.js";
import { caller, may } from "../../lib/session.js";
import { confirmDialog, formDialog, messageDialog, submitButton } from "../../ui/dialog.js";
import { checkbox, field, select } from "../../ui/form.js";
import { toast, toastError } from "../../ui/toast.js";
import { expand } from "../objects/expansion.js";
import { listUploads } from "../objects/listing.js";
import { Removal } from "../objects/removal.js";
import { listSnapshotsIfAllowed } from "../snapshots/listing.js";
import { encryptionDocument, versioningDocument, writeSetting } from "./configuration.js";

/** Asks for a new bucket, creates it, and opens it. */
export async function createBucket() {
  const mayChoose = may("admin:ListAccounts") && may("admin:ActAsAccount");
  const accounts = mayChoose ? (await api.get("/accounts")).map(({ account }) => account) : [];
  const bucket = await formDialog({
    title: "Create a bucket",
    body: [
      field("Name", {
        name: "bucket",
        required: true,
        pattern: "[a-z0-9][a-z0-9.\\-]{1,61}[a-z0-9]",
        hint: "From 3 to 63 lower-case letters, digits, hyphens and dots. It cannot be changed.",
      }),
      accounts.length > 1 &&
        select("Account", { name: "account", options: accounts, value: caller().account }),
      checkbox("Keep versions", {
        name: "hasVersions",
        hint: "Overwritten and deleted objects can be restored.",
      }),
      checkbox("Encrypt objects", {
        name: "isEncrypted",
        hint: "With a key that the cluster manages (SSE-S3).",
      }),
      checkbox("Allow Object Lock", {
        name: "hasLock",
        hint: "Versions can be protected from deletion. This keeps versions, and cannot be turned off.",
      }),
    ],
    submit: "Create bucket",
    action: create,
  });
  if (bucket) navigate(`/objects/${bucket}`);
}

async function create({ bucket, account = "", hasVersions, isEncrypted, hasLock }) {
  // S3 reports success to the owner of an existing bucket, whose settings would then be changed.
  const status = await s3("HEAD", { bucket }).then(
    () => 200,
    (error) => (error.status >= 400 && error.status < 500 ? error.status : Promise.reject(error)),
  );
  if (status === 200) {
    throw new ApiError(409, "A bucket with this name exists already.");
  }
  await s3("PUT", {
    bucket,
    account,
    headers: hasLock ? { "x-amz-bucket-object-lock-enabled": true } : {},
  });
  try {
    if (hasVersions) await writeSetting(bucket, "versioning", versioningDocument("Enabled"));
    if (isEncrypted)
      await writeSetting(bucket, "encryption", encryptionDocument({ algorithm: "AES256" }));
    toast(`The bucket ${bucket} is created.`);
  } catch (error) {
    // Otherwise objects would be stored without the versions or the encryption that the form says.
    const isNew = status === 404; // a caller who may not list it cannot know
    if (isNew && (await s3("DELETE", { bucket }).catch(() => null))) throw error;
    toastError(
      new ApiError(
        error.status,
        `The bucket is created, but without all settings. ${error.message}`,
      ),
    );
  }
  return bucket;
}

/** Asks, deletes a bucket, if need be with its content, and returns to the list. */
export async function deleteBucket(bucket) {
  const snapshots = await listSnapshotsIfAllowed(bucket);
  const obstacle = describeLasting(snapshots ?? []);
  if (obstacle) {
    const link = h("a", { href: href(`/buckets/${bucket}/snapshots`) }, "Show the snapshots");
    const body = [h("p", obstacle), h("p", link)];
    await messageDialog({ title: `${bucket} cannot be deleted`, body });
    return;
  }
  const submit = submitButton("Delete bucket", { danger: true });
  const removal = new Removal(bucket, holdSubmit);
  const choice = checkbox("Delete all objects and versions in it, too", {
    name: "withContent",
    hint: "Otherwise the bucket must be empty. Keep this page open until it is done.",
    onchange: prepare,
  });
  function holdSubmit() {
    submit.disabled = choice.control.checked && !removal.inventory.entries;
  }
  function prepare() {
    if (!choice.control.checked) return removal.inventory.clear();
    removal.prepare((signal) => listContent(bucket, signal), { withVersions: true });
  }
  async function action({ name, withContent }, signal) {
    if (name !== bucket) throw new ApiError(400, "The name does not match.");
    if (withContent) {
      const isGone = await checkForSnapshots(bucket);
      if (isGone) return;
      await removal.run(signal);
    }
    signal.throwIfAborted();
    await s3("DELETE", { bucket }).catch((error) => {
      if (!withContent || error.code !== "BucketNotEmpty") throw error;
      const problem = isAboutSnapshots(error)
        ? error.message
        : "The bucket is kept, because a client has written to it since the count.";
      throw new ApiError(409, `Deleted ${removal.summary}. ${problem}`);
    });
  }
  const isDone = await confirmDialog({
    title: `Delete ${bucket}?`,
    body: [
      h("p", "The bucket and its settings will be deleted. This cannot be undone."),
      snapshots?.length !== 0 &&
        h("p", "The temporary snapshots of its rewinds are deleted with it."),
      choice,
      removal.inventory.element,
      field("Type the name of the bucket to confirm", { name: "name", required: true }),
      removal.element,
    ],
    submit,
    freezes: true,
    action,
  });
  removal.inventory.clear();
  if (!isDone) return;
  toast(`The bucket ${bucket} is deleted.`);
  navigate("/buckets");
}

function describeLasting(snapshots) {
  const count = snapshots.filter(({ kind }) => kind !== "temporary").length;
  if (!count) return "";
  return `The bucket has ${plural(count, "snapshot")}, which an administrator must first remove. Nothing was deleted.`;
}

// Throws an ApiError if snapshots keep the bucket from being deleted. A caller who may not list them
// can only try the deletion, which looks at them first. Resolves to whether that has succeeded.
async function checkForSnapshots(bucket) {
  const snapshots = await listSnapshotsIfAllowed(bucket);
  if (snapshots) {
    const obstacle = describeLasting(snapshots);
    if (obstacle) throw new ApiError(409, obstacle);
    return false;
  }
  try {
    await s3("DELETE", { bucket });
  } catch (error) {
    if (error.code !== "BucketNotEmpty" || isAboutSnapshots(error)) throw error;
    return false;
  }
  return true;
}

// S3 has no error code of its own for this.
function isAboutSnapshots({ message }) {
  return message.includes(" has snapshots ");
}

async function* listContent(bucket, signal) {
  yield* expand(bucket, [{ key: "", isDirectory: true }], { withVersions: true, signal });
  yield* listUploads(bucket, signal);
}
