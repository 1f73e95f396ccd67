// Reads and writes the configuration of a bucket, which S3 divides into sub-resources.

import { h } from "../../lib/dom.js";
import { refresh } from "../../lib/router.js";
import { children, s3, textOf, xml } from "../../lib/s3.js";
import { Shown } from "../../lib/shown.js";
import { card } from "../../ui/layout.js";
import { errorState } from "../../ui/states.js";

const PUBLIC_GROUPS = /\/(AllUsers|AuthenticatedUsers)$/;
// A setting of the lifecycle, which a write without this header would reset.
const MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size";
const REMEMBERED_MS = 30_000;
let lastAnswer = null; // about one bucket, so that browsing its directories does not ask each time

/** Returns the response for a sub-resource such as "cors", or null if it is not configured. */
export async function readSetting(bucket, name, signal) {
  try {
    return await s3("GET", { bucket, query: { [name]: "" }, signal });
  } catch (error) {
    if (error.status === 404 && error.code !== "NoSuchBucket") return null;
    throw error;
  }
}

/**
 * Reads a sub-resource for an editor. `problem` is that of Shown.
 *
 * Resolves to its `text` and its `root` element, which are undefined if it is not configured, to the
 * options for the `dialog` that changes it, and to `write(body, headers)`, which is as `writeSetting`.
 */
export async function openSetting(bucket, name, signal, problem = "This setting has changed") {
  const response = await readSetting(bucket, name, signal);
  const essence = ({ text, headers }) => [text, headers?.[MINIMUM_SIZE]];
  const shown = new Shown(problem, response, () => readSetting(bucket, name), essence);
  const minimum = response?.headers[MINIMUM_SIZE];
  return {
    text: response?.text,
    get root() {
      return response?.xml;
    },
    dialog: { subject: `Bucket ${bucket}`, shown },
    write(body, headers = minimum && { [MINIMUM_SIZE]: minimum }) {
      shown.expect(body == null ? null : { text: `${body}` });
      return writeSetting(bucket, name, body, body == null ? {} : headers);
    },
  };
}

/** Replaces a sub-resource, or deletes it if `body` is null. */
export async function writeSetting(bucket, name, body, headers) {
  await s3(body == null ? "DELETE" : "PUT", { bucket, query: { [name]: "" }, body, headers });
  lastAnswer = null;
}

/** Returns "Enabled", "Suspended", or an empty string if the bucket has never kept versions. */
export async function readVersioning(bucket, signal) {
  return textOf((await readSetting(bucket, "versioning", signal)).xml, "Status") ?? "";
}

/** Like `readVersioning`, but returns null if the caller may not know. */
export function readVersioningIfAllowed(bucket, signal) {
  return readVersioning(bucket, signal).catch((error) =>
    error.status === 403 ? null : Promise.reject(error),
  );
}

/** Returns the grants of an ACL's root element to everyone, as permissions such as "READ". */
export function publicGrants(acl) {
  const [list] = children(acl, "AccessControlList");
  return children(list, "Grant")
    .filter((grant) => PUBLIC_GROUPS.test(textOf(grant, "Grantee", "URI")))
    .map((grant) => textOf(grant, "Permission"));
}

/** Returns whether the bucket's policy or ACL opens it to everyone, as far as the caller may know. */
export async function isPublic(bucket, signal) {
  if (lastAnswer?.bucket === bucket && Date.now() < lastAnswer.until) return lastAnswer.isPublic;
  const read = (name) => readSetting(bucket, name, signal).catch(() => null);
  const [status, block, acl] = await Promise.all([
    read("policyStatus"),
    read("publicAccessBlock"),
    read("acl"),
  ]);
  signal.throwIfAborted();
  const isTrue = (response, name) => textOf(response?.xml, name) === "true";
  const byPolicy = isTrue(status, "IsPublic") && !isTrue(block, "RestrictPublicBuckets");
  const byAcl = publicGrants(acl?.xml).length > 0 && !isTrue(block, "IgnorePublicAcls");
  lastAnswer = { bucket, isPublic: byPolicy || byAcl, until: Date.now() + REMEMBERED_MS };
  return lastAnswer.isPublic;
}

/**
 * Returns the card of one setting. `load` resolves to its `content` and its `actions`. If that
 * fails, only this card shows the error, since a policy may allow some settings and not others.
 */
export async function settingCard(title, description, load) {
  try {
    const { content, actions } = await load();
    return card({ title, description, actions }, content);
  } catch (error) {
    if (error.name === "AbortError" || error.code === "NoSuchBucket") throw error;
    const denied = h("p.muted", "Your policies do not allow you to see this.");
    return card({ title, description }, error.status === 403 ? denied : errorState(error, refresh));
  }
}

/** Returns the document that sets versioning to "Enabled" or "Suspended". */
export function versioningDocument(status) {
  return xml("VersioningConfiguration", xml("Status", status));
}

/** Returns the document for a default encryption, or null for none. `kept` are elements of its rule. */
export function encryptionDocument({ algorithm, keyName, kept = [] }) {
  const choice = [xml("SSEAlgorithm", algorithm), xml("KMSMasterKeyID", keyName)];
  const rule = xml("Rule", xml("ApplyServerSideEncryptionByDefault", ...choice), ...kept);
  return xml("ServerSideEncryptionConfiguration", rule);
}
