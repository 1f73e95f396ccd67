// The replication of a bucket: its rules, and how far each destination has come.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatCount, formatDuration, formatTime } from "../../lib/format.js";
import { pollNow } from "../../lib/poll.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { badge, card } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { toast } from "../../ui/toast.js";
import { keyText } from "../objects/names.js";
import { replicationRules } from "./replication-rules.js";

const POLL_SECONDS = 5;

/** Returns the content of the tab. */
export function replicationTab(bucket, signal) {
  const load = () => api.get("/replication", { bucket }, { signal });
  return Promise.all([
    may("admin:GetReplicationStatus") && live(signal, load, drawStatus, { seconds: POLL_SECONDS }),
    replicationRules(bucket, signal),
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
