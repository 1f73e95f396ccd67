// The replication of a bucket: its rules, and how far each destination has come.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatCount, formatDuration, formatTime } from "../../lib/format.js";
import { pollNow } from "../../lib/poll.js";
import { children, textOf } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { badge, card } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { toast } from "../../ui/toast.js";
import { keyText } from "../objects/names.js";
import { readSetting, settingCard } from "./configuration.js";

const POLL_SECONDS = 5;

/** Returns the content of the tab. */
export function replicationTab(bucket, signal) {
  const load = () => api.get("/replication", { bucket }, { signal });
  return Promise.all([
    may("admin:GetReplicationStatus") && live(signal, load, drawStatus, { seconds: POLL_SECONDS }),
    settingCard("Replication rules", "They copy new versions to a bucket on a remote.", () =>
      loadRules(bucket, signal),
    ),
  ]);
}

function drawStatus(destinations) {
  if (!destinations.length) return [];
  const failing = destinations.flatMap(({ destination, failing_keys }) =>
    failing_keys.map((one) => ({ destination, ...one })),
  );
  return [
    card(
      {
        title: "Destinations",
        description: "Everything that was written before the time shown is in the destination.",
      },
      table({
        label: "Destinations",
        rows: destinations,
        key: (one) => one.destination,
        columns: [
          { title: "Destination", cell: (one) => h("strong", one.destination) },
          { title: "State", wide: true, cell: state },
          { title: "Backlog", cell: (one) => formatCount(one.backlog + one.scan_backlog) },
          { title: "Lag", cell: (one) => formatDuration(one.lag_seconds) },
          {
            title: "Complete until",
            cell: (one) => (one.high_water_ms ? formatTime(one.high_water_ms) : "Not known yet"),
          },
          { title: "Actions", actions: true, cell: resyncButton },
        ],
      }),
    ),
    failing.length > 0 &&
      card(
        { title: "Failing keys", description: "They are retried, and do not hold up the others." },
        table({
          label: "Failing keys",
          rows: failing,
          columns: [
            { title: "Key", cell: (one) => keyText(one.key) },
            { title: "Destination", cell: (one) => one.destination },
            { title: "Reason", wide: true, cell: (one) => one.reason },
          ],
        }),
      ),
  ];
}

function state({ problem, failing_keys, backlog, scan_backlog }) {
  if (problem) return [badge("danger", "Unavailable"), h("p.muted.small", problem)];
  if (failing_keys.length) return badge("warning", "Some keys fail");
  if (scan_backlog) return badge("info", "Scanning");
  return backlog ? badge("info", "Sending") : badge("ok", "Up to date");
}

function resyncButton({ bucket, destination }) {
  const onclick = async () => {
    await api.post("/replication/resync", { bucket, destination });
    toast(`Whatever ${destination} lacks is being sent.`);
    pollNow();
  };
  return may("admin:ResyncReplication") && button("Resync", { onclick });
}

async function loadRules(bucket, signal) {
  const root = (await readSetting(bucket, "replication", signal))?.xml;
  const last = (arn) => arn.split(":").at(-1);
  const destination = (rule) =>
    `${last(textOf(root, "Role"))}/${last(textOf(rule, "Destination", "Bucket"))}`;
  return {
    content: table({
      label: "Replication rules",
      rows: children(root, "Rule"),
      empty: h(
        "p.muted",
        "There are no rules. Add a remote with ",
        h("code", "storectl remote add"),
        ", and set rules with ",
        h("code", "aws s3api put-bucket-replication"),
        ".",
      ),
      columns: [
        { title: "Rule", cell: name },
        { title: "Applies to", wide: true, cell: scope },
        { title: "Destination", cell: destination },
      ],
    }),
  };
}

function name(rule) {
  const isDisabled = textOf(rule, "Status") === "Disabled";
  return [h("strong", keyText(textOf(rule, "ID"))), " ", isDisabled && badge("neutral", "Disabled")];
}

function scope(rule) {
  const [filter] = children(rule, "Filter");
  const conditions = children(filter, "And")[0] ?? filter ?? rule;
  const prefix = textOf(conditions, "Prefix");
  const markers = textOf(rule, "DeleteMarkerReplication", "Status") ?? (!filter && "Enabled");
  const notes = [
    ...children(conditions, "Tag").map((tag) => [
      "tagged ",
      keyText(`${textOf(tag, "Key")}=${textOf(tag, "Value")}`),
    ]),
    markers === "Enabled" && "with delete markers",
    textOf(rule, "ExistingObjectReplication", "Status") === "Enabled" && "with existing objects",
  ];
  return [
    h("p", prefix ? ["Keys that begin with ", h("code", keyText(prefix))] : "All objects"),
    notes.map((note) => note && h("p.muted", note)),
  ];
}
