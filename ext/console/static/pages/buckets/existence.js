// Creates and deletes buckets.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { navigate } from "../../lib/router.js";
import { children, s3, textOf } from "../../lib/s3.js";
import { caller, may } from "../../lib/session.js";
import { confirmDialog, formDialog } from "../../ui/dialog.js";
import { checkbox, field, select } from "../../ui/form.js";
import { toast, toastError } from "../../ui/toast.js";
import { Removal } from "../objects/removal.js";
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
  const removal = new Removal(bucket);
  const everything = [{ key: "", isDirectory: true }];
  function count({ target }) {
    if (target.checked) removal.preview(everything, { withVersions: true });
    else removal.census.clear();
  }
  async function action({ name, withContent }, signal) {
    if (name !== bucket) throw new ApiError(400, "The name does not match.");
    if (withContent) {
      await removal.run(everything, { withVersions: true, signal });
      await abortUploads(bucket, signal);
    }
    signal.throwIfAborted();
    await s3("DELETE", { bucket });
  }
  const isDone = await confirmDialog({
    title: `Delete ${bucket}?`,
    body: [
      h("p", "The bucket and its settings will be deleted. This cannot be undone."),
      checkbox("Delete all objects and versions in it, too", {
        name: "withContent",
        hint: "Otherwise the bucket must be empty. Keep this page open until it is done.",
        onchange: count,
      }),
      removal.census.element,
      field("Type the name of the bucket to confirm", { name: "name", required: true }),
      removal.element,
    ],
    submit: "Delete bucket",
    action,
  });
  removal.census.clear();
  if (!isDone) return;
  toast(`The bucket ${bucket} is deleted.`);
  navigate("/buckets");
}

async function abortUploads(bucket, signal) {
  for (;;) {
    const query = { uploads: "", "encoding-type": "url" };
    const uploads = children((await s3("GET", { bucket, query, signal })).xml, "Upload");
    if (!uploads.length) return;
    for (const upload of uploads) {
      const key = decodeURIComponent(textOf(upload, "Key"));
      await s3("DELETE", { bucket, key, query: { uploadId: textOf(upload, "UploadId") }, signal });
    }
  }
}
