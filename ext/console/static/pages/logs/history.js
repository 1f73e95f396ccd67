// The deletions and changes that the nodes keep on disk. They are read only on request.

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { href, refresh } from "../../lib/router.js";
import { button } from "../../ui/button.js";
import { field, select } from "../../ui/form.js";
import { banner, card } from "../../ui/layout.js";
import { emptyState, errorState, loadingState } from "../../ui/states.js";
import { message, silentNodesNote } from "../../ui/text.js";
import { filterForm } from "./filters.js";
import { recordItem, recordList } from "./records.js";

const PARTS = { deletions: "Deletions", buckets: "Changes of buckets", admin: "Admin changes" };

/** Returns the link to the history of the keys with a prefix. */
export function historyLink(bucket, prefix) {
  return href("/logs", { view: "admin", bucket, prefix });
}

/** Returns the `description`, the `actions` and the `content` of the view. */
export function historyView(view, query, signal) {
  const output = h("div.stack");
  const time = (label, name) => field(label, { name, type: "datetime-local", value: query[name] });
  const options = [["", "All"], ...Object.entries(PARTS)];
  const more = [
    select("Kind", { name: "parts", options, value: query.parts }),
    time("From", "since"),
    time("Until", "until"),
  ];
  const names = ["caller", "bucket", "prefix"];
  const search = (filters, searching) => showMatches(output, filters, searching);
  return {
    description: "Who has deleted or changed what, the newest first. Uploads are not recorded.",
    actions: button("Refresh", { icon: "refresh", onclick: refresh }),
    content: [filterForm({ view, query, signal, names, more }, search), card({}, output)],
  };
}

async function showMatches(output, { since, until, ...filters }, signal) {
  const list = recordList([]);
  const query = { ...filters, since: since && new Date(since).toISOString() };
  const [silent, problems] = [new Set(), new Set()];
  async function readUntil(time) {
    const page = await api.get("/history", { ...query, until: time }, { signal });
    page.unreachable.forEach((name) => silent.add(name));
    page.problems.forEach((problem) => problems.add(problem));
    list.append(...page.records.toReversed().map(recordItem));
    fill(
      output,
      silentNodesNote([...silent]),
      [...problems].map((problem) => banner("warning", h("p", message(problem)))),
      list.children.length ? list : emptyState({ icon: "logs", title: "Nothing is recorded" }),
      page.next_until &&
        h("div", button("Show older records", { onclick: () => readUntil(page.next_until) })),
      h("p.hint", describeReach(page.reach)),
    );
  }
  fill(output, loadingState());
  const endOfMinute = until && new Date(Date.parse(until) + 59_999).toISOString();
  await readUntil(endOfMinute).catch(
    (error) => signal.aborted || fill(output, errorState(error, refresh)),
  );
}

// A part reaches back only to the time from which every node has it.
function describeReach(reach) {
  const partsByStart = Map.groupBy(new Set(reach.map(({ part }) => part)), (part) => {
    const starts = reach.filter((one) => one.part === part).map(({ since }) => Date.parse(since));
    const latest = Math.max(...starts);
    return latest ? `since ${formatTime(latest)}` : "it is not known since when";
  });
  const sentence = ([start, parts]) =>
    `${parts.length < 3 ? parts.map((part) => PARTS[part]).join(", ") : "All records"}: ${start}.`;
  return [...partsByStart].map(sentence).join(" ");
}
