// Shows and edits the quota of a bucket, a user or an account. Each has the fields of QuotaUsage.

import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { BYTE_UNITS, formatBytes, formatCount, plural } from "../lib/format.js";
import { shownRow } from "../lib/shown.js";
import { editDialog } from "./edit.js";
import { field, select } from "./form.js";
import { meter } from "./layout.js";

const UNITS = BYTE_UNITS.slice(0, -1);
const DEFAULT_UNIT = 3;
const SCOPES = {
  bucket: "Writes to this bucket are refused if they would exceed a limit.",
  account:
    "The buckets of this account count together. Writes to them are refused if they would exceed a limit.",
  user: "Only the buckets that this user has created count, whoever writes to them. What the user writes to other buckets is not limited, so give those a quota of their own.",
};

/** Returns the size, with a bar for the fuller of the two limits if there is one. */
export function quotaCell(usage) {
  const limit = usage.quota_bytes && h("span.muted", ` of ${formatBytes(usage.quota_bytes)}`);
  return h("span.quota", h("span", formatBytes(usage.bytes), limit), quotaMeter(usage));
}

/** Returns that bar, or null. */
export function quotaMeter({ bytes, objects, quota_bytes: maxBytes, quota_objects: maxObjects }) {
  if (!maxBytes && !maxObjects) return null;
  const fraction = Math.max(bytes / (maxBytes ?? Infinity), objects / (maxObjects ?? Infinity));
  const tone = fraction >= 1 ? "danger" : fraction >= 0.85 ? "warning" : "info";
  return meter(fraction, { label: "Use of the quota", tone });
}

/** Returns the limits and their use as text. */
export function describeQuota({
  bytes,
  objects,
  quota_bytes: maxBytes,
  quota_objects: maxObjects,
}) {
  const limits = [
    maxBytes && `${formatBytes(bytes)} of ${formatBytes(maxBytes)}`,
    maxObjects && `${formatCount(objects)} of ${plural(maxObjects, "object")}`,
  ];
  return limits.filter(Boolean).join(", and ") || "No limit";
}

/** Opens the form for the quota of the "bucket", "user" or "account" that `usage` describes. */
export function editQuota(kind, usage) {
  const { quota_bytes: bytes, quota_objects: objects } = usage;
  const unit = bytes
    ? UNITS.findLastIndex((_, power) => bytes % 1024 ** power === 0)
    : DEFAULT_UNIT;
  const number = { type: "number", min: 0, placeholder: "No limit" };
  const shown = shownRow(kind, usage, "quota_bytes", "quota_objects");
  function action(values) {
    const limits = {
      bytes: Math.ceil(values.size * 1024 ** UNITS.indexOf(values.unit)),
      objects: Number(values.objects),
    };
    shown.expect({
      ...usage,
      quota_bytes: limits.bytes || null,
      quota_objects: limits.objects || null,
    });
    return api.post(`/${kind}/quota`, { [kind]: usage[kind], ...limits });
  }
  return editDialog({
    title: `Quota of ${usage[kind]}`,
    body: [
      h("p", SCOPES[kind]),
      h("p", "Old versions and unfinished uploads count, too. A limit of 0 means none."),
      h(
        "div.field-pair",
        field("Size", {
          ...number,
          name: "size",
          step: "any",
          value: bytes && bytes / 1024 ** unit,
        }),
        select("Unit", { name: "unit", options: UNITS, value: UNITS[unit] }),
      ),
      field("Number of objects", { ...number, name: "objects", value: objects }),
    ],
    shown,
    action,
  });
}
