// The notification rules of a bucket, which send its changes to targets.

import { ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { href } from "../../lib/router.js";
import { children, textOf, xml } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { checkbox, field, select } from "../../ui/form.js";
import { listIfAllowed } from "../access/lists.js";
import { rulesCard } from "./rules.js";

const EVENTS = {
  "s3:ObjectCreated:*": "Created",
  "s3:ObjectRemoved:*": "Deleted",
  "s3:ObjectTagging:*": "Tagged",
  "s3:LifecycleExpiration:*": "Expired",
  "s3:LifecycleTransition": "Moved to a tier",
  "s3:ObjectRestore:*": "Restored",
  "s3:Replication:*": "Replicated",
};
// Only a rule with MinIO's ARN can have reads, so they are not offered for a new one.
const LABELS = { ...EVENTS, "s3:ObjectAccessed:*": "Read" };

/** Returns the content of the tab. */
export async function eventsTab(bucket, signal) {
  const targets = await listIfAllowed("admin:ListTargets", "/targets", signal);
  const arns = targets.map(({ arn }) => arn);
  return rulesCard(bucket, signal, {
    title: "Event notifications",
    description: "Sends a message to a target when an object changes.",
    setting: "notification",
    root: "NotificationConfiguration",
    element: "QueueConfiguration",
    none: "<NotificationConfiguration/>",
    empty: "There are no rules, so no messages are sent.",
    columns: [
      { title: "Target", wide: true, cell: (rule) => textOf(rule, "Queue") },
      { title: "Events", cell: (rule) => eventsOf(rule).map(labelOf).join(", ") },
      { title: "Keys", cell: (rule) => `${filterOf(rule, "prefix")}*${filterOf(rule, "suffix")}` },
    ],
    form: (rule) => form(rule, arns),
    build,
  });
}

function labelOf(event) {
  return LABELS[event] ?? event;
}

function eventsOf(rule) {
  return children(rule, "Event").map((node) => node.textContent);
}

function filterOf(rule, name) {
  const [keys] = children(children(rule, "Filter")[0], "S3Key");
  const found = children(keys, "FilterRule").find((one) => textOf(one, "Name") === name);
  return textOf(found, "Value") ?? "";
}

function form(rule, arns) {
  const [value, chosen] = [textOf(rule, "Queue"), rule ? eventsOf(rule) : ["s3:ObjectCreated:*"]];
  const event = (name) => checkbox(labelOf(name), { name, checked: chosen.includes(name) });
  const hint = may("admin:ListTargets")
    ? ["Targets are added under ", h("a", { href: href("/targets") }, "Event targets"), "."]
    : "An administrator adds targets, and gives you their ARNs.";
  return [
    arns.length && (!rule || arns.includes(value))
      ? select("Target", { name: "arn", options: arns, value })
      : field("ARN of the target", { name: "arn", value, required: true, hint }),
    h(
      "fieldset.choices",
      h("legend", "Events"),
      [...new Set([...Object.keys(EVENTS), ...chosen])].map(event),
    ),
    h(
      "div.field-pair",
      field("Prefix of the keys", { name: "prefix", value: filterOf(rule, "prefix") }),
      field("Suffix of the keys", { name: "suffix", value: filterOf(rule, "suffix") }),
    ),
  ];
}

function build(values, rule) {
  const events = Object.keys(values).filter((name) => name.startsWith("s3:") && values[name]);
  if (!events.length) throw new ApiError(400, "Choose at least one event.");
  const filters = ["prefix", "suffix"]
    .filter((name) => values[name])
    .map((name) => xml("FilterRule", xml("Name", name), xml("Value", values[name])));
  return xml(
    "QueueConfiguration",
    xml("Id", textOf(rule, "Id")),
    xml("Queue", values.arn),
    events.map((name) => xml("Event", name)),
    filters.length ? xml("Filter", xml("S3Key", filters)) : null,
  );
}
