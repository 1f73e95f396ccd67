// The list of buckets. Administrators see those of all accounts, with their usage.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { href, navigate } from "../../lib/router.js";
import { children, s3, textOf } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { formDialog } from "../../ui/dialog.js";
import { field } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, card, pageHeader } from "../../ui/layout.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { quotaCell } from "../../ui/quota.js";
import { emptyState } from "../../ui/states.js";
import { timeAgo } from "../../ui/text.js";
import { isPublic } from "./configuration.js";
import { createBucket, deleteBucket } from "./existence.js";

const MOST_ASKED = 20; // buckets that are asked one by one whether they are public
const BADGE_SCOPE =
  "A bucket is marked as public by its policy and its ACL. In any other, single objects can be public by their own ACL, unless its Permissions block that.";

/** Renders the page. */
export async function render({ signal }) {
  const buckets = await listBuckets(signal);
  const publicNames = new Set(buckets && (await findPublic(buckets, signal)));
  const create = () =>
    button("Create bucket", { icon: "plus", kind: "primary", onclick: createBucket });
  const open = () => button("Open by name", { onclick: openByName });
  const header = pageHeader({
    title: "Buckets",
    description: buckets?.length > 0 && summary(buckets),
    actions: [!may("admin:ListAllBuckets") && open(), create()],
  });
  const isPartial = !may("admin:ListPublicBuckets") && buckets?.length > MOST_ASKED;
  const hint = h("p.hint", BADGE_SCOPE, isPartial && ` Only the first ${MOST_ASKED} are checked.`);
  if (buckets?.length) return [header, bucketTable(buckets, publicNames), hint];
  const empty = buckets
    ? {
        title: "There are no buckets yet",
        text: "A bucket holds objects, and has its own permissions and rules.",
        action: create(),
      }
    : {
        title: "You may not list the buckets",
        text: "You can still open one that you have access to.",
        action: open(),
      };
  return [header, card({}, emptyState({ icon: "bucket", tone: "info", ...empty }))];
}

/** Resolves to the caller's buckets, or to null if it may not list them. */
export async function listBuckets(signal) {
  if (may("admin:ListAllBuckets")) return listAllBuckets(signal);
  try {
    const [list] = children((await s3("GET", { signal })).xml, "Buckets");
    return children(list, "Bucket").map((node) => ({
      bucket: textOf(node, "Name"),
      created_ms: Date.parse(textOf(node, "CreationDate")),
    }));
  } catch (error) {
    if (error.status === 403) return null;
    throw error;
  }
}

// The list counts every version as an object, as quotas do. The usage has the number that people expect.
async function listAllBuckets(signal) {
  const [buckets, usage] = await Promise.all([
    api.get("/buckets", {}, { signal }),
    may("admin:ListBucketUsage") ? api.get("/buckets/usage", {}, { signal }).catch(() => []) : [],
  ]);
  const counts = new Map(usage.map((row) => [row.bucket, row]));
  return buckets.map((row) => {
    const { objects, kept_bytes: kept = 0 } = counts.get(row.bucket) ?? row;
    return { ...row, current: objects, kept };
  });
}

async function findPublic(buckets, signal) {
  if (may("admin:ListPublicBuckets")) return api.get("/buckets/public", {}, { signal });
  const names = buckets.slice(0, MOST_ASKED).map(({ bucket }) => bucket);
  const answers = await Promise.all(names.map((name) => isPublic(name, signal)));
  return names.filter((_, index) => answers[index]);
}

function summary(buckets) {
  const total = (name) => buckets.reduce((sum, bucket) => sum + bucket[name], 0);
  const count = plural(buckets.length, "bucket");
  if (buckets.some(({ bytes }) => bytes == null)) return count;
  return `${count} with ${plural(total("current"), "object")} and ${formatBytes(total("bytes"))}`;
}

function bucketTable(buckets, publicNames) {
  const hasUsage = "bytes" in buckets[0];
  const name = ({ bucket }) =>
    h(
      "a.entry.is-directory",
      { href: href(`/objects/${bucket}`) },
      icon("bucket"),
      h("span", bucket),
      publicNames.has(bucket) && badge("warning", [icon("globe"), "Public"]),
    );
  return filteredTable({
    label: "Buckets",
    rows: buckets,
    text: ({ bucket, account }) =>
      `${bucket} ${account ?? ""} ${publicNames.has(bucket) ? "public" : ""}`,
    columns: [
      { title: "Name", wide: true, cell: name },
      new Set(buckets.map(({ account }) => account)).size > 1 && {
        title: "Account",
        cell: ({ account }) => account,
      },
      hasUsage && { title: "Objects", numeric: true, cell: ({ current }) => formatCount(current) },
      hasUsage && { title: "Size", numeric: true, cell: quotaCell },
      buckets.some(({ kept }) => kept) && {
        title: "Only in snapshots",
        numeric: true,
        cell: ({ kept }) => formatBytes(kept),
      },
      { title: "Created", numeric: true, cell: ({ created_ms: time }) => timeAgo(time) },
      { title: "Actions", actions: true, cell: ({ bucket }) => actions(bucket) },
    ],
  });
}

function actions(bucket) {
  const go = (tab) => () => navigate(`/buckets/${bucket}/${tab}`);
  return menu(`Actions for ${bucket}`, [
    { label: "Snapshots", icon: "history", onclick: go("snapshots") },
    { label: "Usage", icon: "overview", onclick: go("usage") },
    { label: "Permissions", icon: "policy", onclick: go("permissions") },
    { label: "Settings", icon: "settings", onclick: go("settings") },
    { label: "Delete", icon: "trash", kind: "danger", onclick: () => deleteBucket(bucket) },
  ]);
}

function openByName() {
  const hint = "Give one if your access is limited to a directory.";
  return formDialog({
    title: "Open a bucket",
    body: [
      field("Bucket", { name: "bucket", required: true }),
      field("Prefix (optional)", { name: "prefix", placeholder: "home/ann/", hint }),
    ],
    submit: "Open",
    action: ({ bucket, prefix }) =>
      navigate(`/objects/${encodeURIComponent(bucket.trim())}`, {
        prefix: prefix.trim().replace(/[^/]$/, "$&/"),
      }),
  });
}
