// The live log of all nodes, the audit trail of admin operations, and S3 requests as they happen.

import { api } from "../../lib/api.js";
import { fill, h, patch } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { debounce, poll, pollNow } from "../../lib/poll.js";
import { href, rememberQuery } from "../../lib/router.js";
import { checkbox, field, formValues, searchField, select } from "../../ui/form.js";
import { card, pageHeader, tabs } from "../../ui/layout.js";
import { emptyState, errorBanner, loadingState } from "../../ui/states.js";
import { silentNodesNote } from "../../ui/text.js";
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
    label: "Log",
    filters: ["node"],
    empty: "Events of all nodes appear here as they happen.",
  },
  admin: {
    label: "Audit",
    filters: ["node", "caller"],
    empty: "Changes and refused admin operations appear here, with their callers.",
  },
  request: {
    label: "Requests",
    filters: ["node", "caller", "bucket", "operation"],
    empty: "S3 requests appear here as they end, while this page is open.",
  },
};

export function render({ query, signal }) {
  const kind = Object.hasOwn(VIEWS, query.view) ? query.view : "log";
  const output = h("div.stack", loadingState());
  const pause = checkbox("Pause", { onchange: pollNow });
  let search = new AbortController();
  function restart() {
    search.abort();
    search = new AbortController();
    if (signal.aborted) return;
    const filters = Object.fromEntries(
      Object.entries(formValues(form)).filter(([, value]) => value),
    );
    rememberQuery({ view: kind, ...filters });
    follow(
      output,
      { kinds: kind, ...filters },
      AbortSignal.any([signal, search.signal]),
      () => pause.control.checked,
    );
  }
  const form = filterForm(kind, query, restart);
  restart();
  const tab = ([view, { label }]) => ({
    label,
    href: href("/logs", { view }),
    isCurrent: view === kind,
  });
  return [
    pageHeader({
      title: "Logs",
      description: "Live from all nodes, the newest first.",
      actions: pause,
    }),
    tabs("Kinds of records", Object.entries(VIEWS).map(tab)),
    form,
    card({}, output),
  ];
}

function filterForm(kind, query, onChange) {
  const input = (name) =>
    field(name[0].toUpperCase() + name.slice(1), { name, value: query[name], placeholder: "Any" });
  return h(
    "form.log-filters",
    { role: "search", oninput: debounce(onChange), onsubmit: (event) => event.preventDefault() },
    searchField("Search all fields", { name: "text", value: query.text }),
    VIEWS[kind].filters.map(input),
    kind === "log"
      ? select("Level", { name: "level", options: LEVELS, value: query.level })
      : checkbox("Only errors", { name: "errors", checked: query.errors === "true" }),
  );
}

// Adds new records to the top of the list. Those that are shown stay, even if their node fails.
function follow(output, query, signal, isPaused) {
  const [notes, list] = [h("div.log-notes"), recordList([])];
  const isFiltered = Object.keys(query).length > 1;
  const empty = emptyState({
    icon: "logs",
    title: isFiltered ? "Nothing matches yet" : "Nothing yet",
    text: VIEWS[query.kinds].empty,
  });
  let [cursor, skipped] = [undefined, 0];
  function show(...messages) {
    patch(notes, messages);
    if (!notes.isConnected) fill(output, notes, list, empty);
    list.hidden = !list.children.length;
    empty.hidden = !list.hidden;
  }
  async function update() {
    if (isPaused() && cursor !== undefined) return;
    const page = await api.get("/feed", { ...query, cursor, limit: MOST_SHOWN }, { signal });
    if (signal.aborted) return;
    cursor = page.cursor;
    skipped += page.skipped;
    list.prepend(...page.records.toReversed().map(recordItem));
    while (list.children.length > MOST_SHOWN) list.lastChild.remove();
    show(
      silentNodesNote(page.unreachable),
      skipped > 0 && h("p.hint", `${plural(skipped, "record")} came too fast to be shown.`),
    );
  }
  poll(signal, POLL_SECONDS, update, (error) => show(errorBanner(error)));
}
