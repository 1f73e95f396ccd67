// The lifecycle rules of a bucket, which move or delete objects and versions by age.

import { ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { children, textOf, xml } from "../../lib/s3.js";
import { checkbox, field } from "../../ui/form.js";
import { badge } from "../../ui/layout.js";
import { listIfAllowed } from "../access/lists.js";
import { keyText } from "../objects/names.js";
import { confirmExpiry } from "./expiry.js";
import { filterXml, rulesCard } from "./rules.js";
import {
  buildTransitions,
  describeTransition,
  tiersOfBucket,
  transitionInputs,
} from "./transitions.js";

/** Returns the content of the tab. */
export async function lifecycleTab(bucket, signal) {
  const tiers = await listIfAllowed("admin:ListTiers", "/tiers", signal);
  return [await rules(bucket, tiers, signal), tiersOfBucket(bucket, tiers)];
}

function rules(bucket, tiers, signal) {
  return rulesCard(bucket, signal, {
    title: "Lifecycle rules",
    description:
      "The cluster deletes what a rule matches, from the first midnight (UTC) after it is due.",
    setting: "lifecycle",
    root: "LifecycleConfiguration",
    element: "Rule",
    empty: "There are no rules, so objects and their versions are kept until someone deletes them.",
    columns: [
      { title: "Rule", cell: (node) => name(parse(node)) },
      { title: "Applies to", cell: (node) => scope(parse(node)) },
      { title: "Moves", cell: (node) => parse(node).transitions.map(describeTransition) },
      { title: "Deletes", wide: true, cell: (node) => effects(parse(node)) },
    ],
    form: (node) => form(parse(node), tiers),
    build: (values, node) => build(values, parse(node)),
    confirm: (values, node) => confirmExpiry(bucket, values, parse(node)),
  });
}

function parse(node) {
  const [filter] = children(node, "Filter");
  const conditions = children(filter, "And")[0] ?? filter ?? node;
  return {
    id: textOf(node, "ID"),
    isEnabled: textOf(node, "Status") !== "Disabled",
    prefix: textOf(conditions, "Prefix"),
    // The form has no inputs for these conditions and the date, and keeps them.
    others: children(conditions, "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"),
    transitions: children(node, "Transition", "NoncurrentVersionTransition"),
    date: textOf(node, "Expiration", "Date"),
    days: textOf(node, "Expiration", "Days"),
    // The form has no inputs for these additions of MinIO either.
    dropsAll: textOf(node, "Expiration", "ExpiredObjectAllVersions") === "true",
    markerDays: textOf(node, "DelMarkerExpiration", "Days"),
    dropsMarkers: textOf(node, "Expiration", "ExpiredObjectDeleteMarker") === "true",
    oldDays: textOf(node, "NoncurrentVersionExpiration", "NoncurrentDays"),
    oldKept: textOf(node, "NoncurrentVersionExpiration", "NewerNoncurrentVersions"),
    uploadDays: textOf(node, "AbortIncompleteMultipartUpload", "DaysAfterInitiation"),
  };
}

function name({ id, isEnabled }) {
  return [h("strong", keyText(id)), " ", !isEnabled && badge("neutral", "Disabled")];
}

function scope({ prefix, others }) {
  const start = prefix ? ["Keys that begin with ", h("code", keyText(prefix))] : "All objects";
  return [h("p", start), others.map((node) => h("p.muted", condition(node)))];
}

function condition(node) {
  if (node.localName === "Tag")
    return ["tagged ", keyText(`${textOf(node, "Key")}=${textOf(node, "Value")}`)];
  const comparison = node.localName === "ObjectSizeLessThan" ? "smaller" : "larger";
  return `${comparison} than ${formatBytes(Number(node.textContent))}`;
}

function effects(rule) {
  const { days, date, dropsAll, markerDays, dropsMarkers, oldDays, oldKept, uploadDays } = rule;
  const after = (count) => `after ${plural(Number(count), "day")}`;
  const lines = [
    days && `Objects ${dropsAll ? "with all their versions " : ""}${after(days)}`,
    markerDays && `All versions of deleted objects ${after(markerDays)}`,
    date && `Objects from ${date.slice(0, 10)} on`,
    oldDays &&
      `Old versions ${after(oldDays)}${oldKept ? `, except for the newest ${oldKept}` : ""}`,
    !oldDays && oldKept && `Old versions, except for the newest ${oldKept}`,
    dropsMarkers && "Delete markers without versions",
    uploadDays && `Incomplete uploads ${after(uploadDays)}`,
  ];
  return lines.map((line) => line && h("p", line));
}

function form(rule, tiers) {
  const count = (label, key, hint) =>
    field(label, { name: key, type: "number", min: 1, value: rule[key], hint });
  const others = rule.others.map((node) => [" Only those ", condition(node), "."]);
  return [
    field("Name", { name: "id", required: true, maxlength: 255, value: rule.id }),
    field("Prefix", {
      name: "prefix",
      value: rule.prefix,
      placeholder: "All objects",
      hint: ["The rule applies to the keys that begin with it.", others],
    }),
    transitionInputs(rule.transitions, tiers),
    count(
      "Delete objects after (days)",
      "days",
      rule.date && `If it is empty, they are deleted from ${rule.date.slice(0, 10)} on.`,
    ),
    rule.dropsAll && h("p", "This rule deletes them with all their versions."),
    rule.markerDays &&
      h(
        "p",
        `It deletes all versions of deleted objects after ${plural(Number(rule.markerDays), "day")}.`,
      ),
    h(
      "div.field-pair.even",
      count("Delete old versions after (days)", "oldDays"),
      count("But keep the newest", "oldKept"),
    ),
    count("Abort incomplete uploads after (days)", "uploadDays"),
    checkbox("Remove delete markers that have no versions left", {
      name: "dropsMarkers",
      checked: rule.dropsMarkers,
    }),
    checkbox("The rule is enabled", { name: "isEnabled", checked: rule.isEnabled }),
  ];
}

function build(values, rule) {
  const { others, transitions, date, dropsAll, markerDays } = rule;
  const given = (element, key) => xml(element, values[key] || null);
  // A rule for the age of objects removes such delete markers anyway, and S3 refuses both together.
  const expiration =
    given("Days", "days") ??
    xml("Date", date) ??
    xml("ExpiredObjectDeleteMarker", values.dropsMarkers);
  const actions = [
    xml("Expiration", expiration, xml("ExpiredObjectAllVersions", dropsAll && !!values.days)),
    xml("DelMarkerExpiration", xml("Days", markerDays)),
    xml(
      "NoncurrentVersionExpiration",
      given("NoncurrentDays", "oldDays"),
      given("NewerNoncurrentVersions", "oldKept"),
    ),
    xml("AbortIncompleteMultipartUpload", given("DaysAfterInitiation", "uploadDays")),
    ...buildTransitions(transitions, values),
  ];
  if (!actions.some(Boolean))
    throw new ApiError(400, "Choose at least one thing that the rule moves or deletes.");
  const onlyCounts = rule.oldKept && !rule.oldDays;
  if (values.oldKept && !values.oldDays && !onlyCounts)
    throw new ApiError(400, "Say after how many days old versions are deleted.");
  if (values.dropsMarkers && date && !values.days)
    throw new ApiError(400, "A rule with a date cannot remove delete markers. Add another rule.");
  return xml(
    "Rule",
    xml("ID", values.id),
    xml("Status", values.isEnabled ? "Enabled" : "Disabled"),
    filterXml(values.prefix, others),
    actions,
  );
}
