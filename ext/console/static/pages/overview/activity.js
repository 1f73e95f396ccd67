// Who is using the store, and what has happened lately.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCompact } from "../../lib/format.js";
import { button } from "../../ui/button.js";
import { card } from "../../ui/layout.js";
import { emptyState, live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { silentNodesNote } from "../../ui/text.js";
import { recordList } from "../logs/records.js";

const CLIENTS_SHOWN = 5;
const EVENTS_SHOWN = 8;
const CLIENT_COLUMNS = [
  { title: "Client", cell: (client) => [h("strong", client.name), h("span.hint", client.remote)] },
  {
    title: "Requests/s",
    numeric: true,
    cell: (client) => formatCompact(client.requests_per_second),
  },
  {
    title: "In",
    numeric: true,
    cell: (client) => `${formatBytes(client.received_bytes_per_second)}/s`,
  },
  {
    title: "Out",
    numeric: true,
    cell: (client) => `${formatBytes(client.sent_bytes_per_second)}/s`,
  },
];

/** Returns the card with the busiest clients. */
export function activityCard(signal) {
  const load = () => api.get("/activity", { limit: CLIENTS_SHOWN }, { signal });
  const draw = ({ clients, unreachable }) => [
    table({
      label: "Active clients",
      columns: CLIENT_COLUMNS,
      rows: clients,
      empty: emptyState({
        icon: "user",
        title: "No active clients",
        text: "Clients appear here while they send requests.",
      }),
    }),
    silentNodesNote(unreachable),
  ];
  return card({ title: "Active now" }, live(signal, load, draw));
}

/** Returns the card with the latest events and changes of all nodes. */
export function eventsCard(signal) {
  const query = { kinds: ["log", "admin"], level: "info", limit: EVENTS_SHOWN };
  const load = () => api.get("/feed", query, { signal });
  const draw = ({ records }) =>
    records.length
      ? recordList(records.toReversed())
      : emptyState({ icon: "logs", title: "No events yet" });
  const actions = button("Open the logs", { href: "#/logs", kind: "small" });
  return card({ title: "Recent events", actions }, live(signal, load, draw));
}
