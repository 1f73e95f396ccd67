// What a bucket holds, and how it has grown.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { card, stat } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { growthCard } from "../overview/growth.js";
import { directoriesCard } from "./directories.js";

const POLL_SECONDS = 10;

/** Returns the content of the tab. */
export function usageTab(bucket, signal) {
  const load = () => api.get("/buckets/usage", { bucket }, { signal });
  return [
    may("admin:ListBucketUsage") && live(signal, load, draw, { seconds: POLL_SECONDS }),
    directoriesCard(bucket, signal),
    may("admin:GetGrowth") && growthCard(signal, bucket),
  ];
}

function draw([usage]) {
  const figure = (label, value, detail) => card({}, stat(label, value, h("p.muted.small", detail)));
  const quota = usage.quota_bytes ? `a quota of ${formatBytes(usage.quota_bytes)}` : "quotas";
  return h(
    "div.columns",
    { style: { "--column": "10rem" } },
    figure("Size", formatBytes(usage.counted_bytes), `as counted for ${quota}`),
    usage.tiered_bytes > 0 &&
      figure("On tiers", formatBytes(usage.tiered_bytes), "moved by lifecycle rules"),
    usage.kept_bytes > 0 &&
      figure("Only in snapshots", formatBytes(usage.kept_bytes), "not counted for quotas"),
    figure("Objects", formatCount(usage.objects), "that are not deleted"),
    figure(
      "Old versions",
      formatCount(usage.versions - usage.objects),
      `and ${plural(usage.delete_markers, "delete marker")}`,
    ),
    figure("Incomplete uploads", formatCount(usage.uploads), "that are still open"),
    usage.account_saved_bytes !== null &&
      figure(
        "Saved by deduplication",
        formatBytes(usage.account_saved_bytes),
        `of ${formatBytes(usage.account_shared_bytes)} in account ${usage.account}`,
      ),
  );
}
