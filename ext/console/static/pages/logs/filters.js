// The form that filters a list of records.

import { h } from "../../lib/dom.js";
import { debounce } from "../../lib/poll.js";
import { rememberQuery } from "../../lib/router.js";
import { field, formValues, searchField } from "../../ui/form.js";

const LABELS = {
  node: "Node",
  caller: "Caller",
  bucket: "Bucket",
  prefix: "Key begins with",
  operation: "Operation",
};

/**
 * Returns the form of a view, with a text field for each of `names`, and then the inputs `more`.
 * It calls `search(filters, signal)` now and after each change, and aborts the previous search.
 */
export function filterForm({ view, query, signal, names, more, label }, search) {
  let running = new AbortController();
  function restart() {
    running.abort();
    running = new AbortController();
    if (signal.aborted) return;
    const trimmed = Object.entries(formValues(form)).map(([name, value]) => [
      name,
      value.trim?.() ?? value,
    ]);
    const filters = Object.fromEntries(trimmed.filter(([, value]) => value));
    rememberQuery({ view, ...filters });
    search(filters, AbortSignal.any([signal, running.signal]));
  }
  const input = (name) => field(LABELS[name], { name, value: query[name], placeholder: "Any" });
  const form = h(
    "form.log-filters",
    { role: "search", oninput: debounce(restart), onsubmit: (event) => event.preventDefault() },
    searchField(label ?? "Search all fields", { name: "text", value: query.text }),
    names.map(input),
    more,
  );
  restart();
  return form;
}
