// The tiers of the cluster, to which lifecycle rules can move data.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { badge, card } from "../../ui/layout.js";
import { table } from "../../ui/table.js";

const MOST_COUNTED = 1000;
const COLUMNS = [
  {
    title: "Storage class",
    cell: (one) => [
      h("strong", one.tier),
      " ",
      one.is_being_removed && badge("warning", "Being removed"),
    ],
  },
  { title: "Remote", cell: ({ location }) => location.remote },
  {
    title: "Location",
    wide: true,
    cell: ({ location }) => h("span.mono", `${location.bucket}/${location.prefix}`),
  },
  {
    title: "Pending cleanups",
    cell: ({ cleanups }) => formatCount(cleanups) + (cleanups < MOST_COUNTED ? "" : "+"),
  },
];

/** Resolves to the card, or to null if there are no tiers that the caller may see. */
export async function tiersCard(signal) {
  const rows = may("admin:ListTiers") ? await api.get("/tiers", {}, { signal }) : [];
  if (!rows.length) return null;
  const description = "A transition in a rule moves the data of versions to one of these.";
  return card({ title: "Tiers", description }, table({ label: "Tiers", columns: COLUMNS, rows }));
}
