// The views that follow what the nodes keep in memory: log events, S3 requests and refusals.

import { api } from "../../lib/api.js";
import { fill, h, patch } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { poll, pollNow } from "../../lib/poll.js";
import { checkbox, select } from "../../ui/form.js";
import { card } from "../../ui/layout.js";
import { emptyState, errorBanner, loadingState } from "../../ui/states.js";
import { silentNodesNote } from "../../ui/text.js";
import { filterForm } from "./filters.js";
import { recordItem, recordList } from "./records.js";

const MOST_SHOWN = 300;
const POLL_SECONDS = 1;
const LEVELS = [
  ["", "All"],
  ["info", "Info and above"],
  ["warning", "Warnings and errors"],
  ["error", "Errors"],
];
const VIEWS = {
  log: {
    feed: { kinds: "log" },
    names: ["node"],
    more: (query) => select("Level", { name: "level", options: LEVELS, value: query.level }),
    empty: "Events of all nodes appear here as they happen.",
  },
  request: {
    feed: { kinds: "request" },
    label: "Request id, or any text",
    names: ["node", "caller", "bucket", "operation"],
    more: (query) => [
      checkbox("Only errors", { name: "errors", checked: query.errors === "true" }),
      checkbox("Only slow", { name: "slow", checked: query.slow === "true" }),
    ],
    empty: "Failed and slow requests are always kept. Others appear while this page is open.",
  },
  refused: {
    feed: { kinds: "admin", errors: true },
    names: ["node", "caller"],
    empty: "Admin operations and sign-ins that have failed appear here, with their callers.",
  },
};
const SLOW_SECONDS = 0.5;

/** Returns the `description`, the `actions` and the `content` of a view. */
export function liveView(view, query, signal) {
  const { feed, more, empty, ...form } = VIEWS[view];
  const output = h("div.stack", loadingState());
  const pause = checkbox("Pause", { onchange: pollNow });
  function search({ slow, ...filters }, searching) {
    const isFiltered = slow || Object.keys(filters).length > 0;
    const title = isFiltered ? "Nothing matches yet" : "Nothing yet";
    follow(output, {
      query: { ...feed, ...filters, min_seconds: slow && SLOW_SECONDS },
      empty: emptyState({ icon: "logs", title, text: empty }),
      signal: searching,
      isPaused: () => pause.control.checked,
    });
  }
  return {
    description: "Live from all nodes, the newest first. A node forgets these when it restarts.",
    actions: pause,
    content: [
      filterForm({ view, query, signal, more: more?.(query), ...form }, search),
      card({}, output),
    ],
  };
}

// Adds new records to the top of the list. Those that are shown stay, even if their node fails.
// The polls go on during a pause, because the nodes keep ordinary requests only while they do.
function follow(output, { query, empty, signal, isPaused }) {
  const [notes, list, end] = [h("div.log-notes"), recordList([]), h("p.hint")];
  let [cursor, skipped, waiting] = [undefined, 0, []];
  function show(...messages) {
    patch(notes, messages);
    if (!notes.isConnected) fill(output, notes, list, empty, end);
    list.hidden = !list.children.length;
    empty.hidden = !list.hidden;
    end.hidden = list.children.length < MOST_SHOWN;
  }
  async function update() {
    const isFirst = cursor === undefined;
    const page = await api.get("/feed", { ...query, cursor, limit: MOST_SHOWN }, { signal });
    if (signal.aborted) return;
    cursor = page.cursor;
    skipped += page.skipped;
    waiting = [...waiting, ...page.records].slice(-MOST_SHOWN);
    if (isFirst || !isPaused()) list.prepend(...waiting.splice(0).toReversed().map(recordItem));
    while (list.children.length > MOST_SHOWN) list.lastChild.remove();
    show(
      silentNodesNote(page.unreachable),
      skipped > 0 && h("p.hint", `${plural(skipped, "record")} came too fast to be shown.`),
    );
  }
  end.append(`Only the newest ${MOST_SHOWN} are shown. Use the filters to find older ones.`);
  poll(signal, POLL_SECONDS, update, (error) => show(errorBanner(error)));
}
