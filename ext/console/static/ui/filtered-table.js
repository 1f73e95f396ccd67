// A table with a search field, for a list that is loaded completely.

import { fill, h } from "../lib/dom.js";
import { foldText, formatCount } from "../lib/format.js";
import { button } from "./button.js";
import { searchField } from "./form.js";
import { emptyState } from "./states.js";
import { table } from "./table.js";

const FEW_ROWS = 8; // need no search
const ROWS_AT_A_TIME = 100;

/** Returns the table. `text(row)` is what the search looks in. The other options are those of `table`. */
export function filteredTable({ text, rows, ...options }) {
  if (rows.length <= FEW_ROWS) return table({ rows, ...options });
  const content = h("div.stack");
  const empty = h("div.card", emptyState({ icon: "search", title: "Nothing matches" }));
  function draw(words, limit) {
    const found = rows.filter((row) => foldText(text(row)).includes(words));
    const more = `Show more (${formatCount(found.length - limit)} left)`;
    fill(
      content,
      table({ ...options, rows: found.slice(0, limit), empty }),
      found.length > limit && button(more, { onclick: () => draw(words, limit + ROWS_AT_A_TIME) }),
    );
  }
  const label = `Search ${options.label.toLowerCase()}`;
  // When a page is rendered again after a change, its old content is still on display.
  const value = document.querySelector(`main input[aria-label="${label}"]`)?.value ?? "";
  const oninput = ({ target }) => draw(foldText(target.value), ROWS_AT_A_TIME);
  draw(foldText(value), ROWS_AT_A_TIME);
  return [h("div.row", searchField(label, { value, oninput })), content];
}
