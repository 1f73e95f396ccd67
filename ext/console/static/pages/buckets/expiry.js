// Says what a lifecycle rule will delete, and asks before it is saved.

import { ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { confirmDialog } from "../../ui/dialog.js";
import { banner } from "../../ui/layout.js";
import { Census, isCurrent, isOld } from "../objects/census.js";
import { expand } from "../objects/expansion.js";
import { keyText } from "../objects/names.js";

const DAY_MS = 86_400_000;
const DECISIVE = ["isEnabled", "prefix", "days", "oldDays", "oldKept"];

/**
 * Asks if the `values` of the form change what a parsed rule deletes. Throws an ApiError (409) unless
 * the user agrees.
 */
export async function confirmExpiry(bucket, values, before) {
  const rule = { ...before, ...values };
  const isChanged = DECISIVE.some((name) => (rule[name] || "") !== (before[name] || ""));
  const rows = rowsToCount(rule);
  if (!isChanged || !rule.isEnabled || !rows.length) return;
  const census = new Census();
  const withVersions = expiresOldVersions(rule);
  const covered = [{ key: rule.prefix, isDirectory: true }];
  census.count((signal) => expand(bucket, covered, { withVersions, signal }), rows);
  const isAgreed = await confirmDialog({
    title: "Save a rule that deletes?",
    subject: `Bucket ${bucket}`,
    body: [
      describeScope(rule),
      census.element,
      rule.others.some(({ localName }) => localName === "Tag") &&
        h("p.hint", "Tags are not listed, so this also counts what lacks the tags of the rule."),
    ],
    submit: "Save the rule",
  });
  census.clear();
  if (!isAgreed) throw new ApiError(409, "The rule was not saved.");
}

function expiresObjects({ days, date }) {
  return Boolean(days || date);
}

function expiresOldVersions({ oldDays, oldKept, dropsAll, markerDays }) {
  return Boolean(oldDays || oldKept || dropsAll || markerDays);
}

function describeScope(rule) {
  if (rule.prefix) {
    const prefix = h("code", keyText(rule.prefix));
    return h("p", "The rule applies to the present and future keys that begin with ", prefix, ".");
  }
  const when = rule.days
    ? `${plural(Number(rule.days), "day")} after it was written`
    : `from ${rule.date?.slice(0, 10)} on`;
  const takesAll = expiresObjects(rule) && !rule.others.length;
  return banner(
    "warning",
    h(
      "p",
      h("strong", "The rule has no prefix, so it applies to the whole bucket."),
      takesAll && ` Every object will be deleted ${when}.`,
    ),
  );
}

function rowsToCount(rule) {
  const fits = ({ size }) => rule.others.every((node) => meetsSize(node, size));
  const isCovered = (entry) => isCurrent(entry) && fits(entry);
  const dueMs = ({ modified }) =>
    rule.days ? modified + rule.days * DAY_MS : Date.parse(rule.date);
  const objects = [
    { label: "Covered by the rule", noun: "object", selects: isCovered },
    {
      label: "Old enough to be deleted by the next midnight (UTC)",
      noun: "object",
      selects: (entry) => isCovered(entry) && dueMs(entry) <= nextMidnightMs(),
    },
  ];
  const versions = {
    label: expiresObjects(rule) ? "Also covered" : "Covered by the rule",
    noun: "old version",
    selects: (entry) => isOld(entry) && fits(entry),
  };
  return [expiresObjects(rule) && objects, expiresOldVersions(rule) && versions]
    .filter(Boolean)
    .flat();
}

function meetsSize({ localName, textContent }, size) {
  if (localName === "ObjectSizeGreaterThan") return size > Number(textContent);
  return localName !== "ObjectSizeLessThan" || size < Number(textContent);
}

function nextMidnightMs() {
  return Math.ceil(Date.now() / DAY_MS) * DAY_MS;
}
