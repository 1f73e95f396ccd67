// Starts downloads. The browser streams them to the disk, and shows their progress itself.

import { api, ApiError, apiUrl } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { s3Url } from "../../lib/s3.js";
import { toast } from "../../ui/toast.js";
import { headObject } from "./copy.js";

const MAX_URL_LENGTH = 8000; // common proxies refuse longer request lines

/** Downloads an object, by default its current version. */
export async function downloadObject(bucket, key, versionId) {
  // A browser would save the document of an error under the object's name, so ask first.
  await headObject({ bucket, key, versionId }).catch((error) => {
    if (error.code !== "NoSuchKey") throw error;
    const advice = "If the bucket keeps versions, you can download one under Versions.";
    throw new ApiError(404, `There is nothing to download, because it was deleted. ${advice}`);
  });
  save(s3Url({ bucket, key, query: { versionId } }));
}

/** Downloads a ZIP archive of a prefix, or only of these `names` in it. */
export async function downloadArchive(bucket, prefix, names = []) {
  const query = { bucket, prefix, account: "*", only: names };
  const url = apiUrl("/s3/archive", query);
  if (url.length > MAX_URL_LENGTH) {
    return toast("Select fewer objects, or download the whole directory.", "warning");
  }
  // A browser does not show why a download has failed, so ask first.
  const { objects } = await api.get("/s3/archive/plan", query);
  if (!objects) return toast("There are no objects to download.", "info");
  save(url);
  toast(`Downloading ${plural(objects, "object")} as a ZIP archive.`);
}

function save(url) {
  h("a", { href: url, download: "" }).click();
}
