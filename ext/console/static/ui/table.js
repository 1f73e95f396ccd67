// Tables of data. On a phone, each row becomes a block with labelled values.

import { h } from "../lib/dom.js";
import { hiddenText } from "./text.js";

/**
 * Returns a table, or the element `empty` if there are no rows.
 *
 * A column has a `title` and a function `cell(row)`. `numeric` aligns it to the right, `actions`
 * hides its title and makes it narrow, `wide` gives it the spare width, and `header` replaces the
 * title in the table's head. `sort` is "ascending" or "descending" if the rows are sorted by it.
 * Columns that are false are left out. `key(row)` identifies a row, so that the focus never moves
 * to another one when the table is updated.
 */
export function table({ label, columns, rows, empty, key }) {
  if (!rows.length && empty) return empty;
  const shown = columns.filter(Boolean);
  const head = (column) =>
    h(
      "th",
      { scope: "col", class: classOf(column), "aria-sort": column.sort },
      column.header ?? (column.actions ? hiddenText(column.title) : column.title),
    );
  return h(
    "div.table",
    { role: "group", "aria-label": label, tabindex: 0 }, // it may scroll sideways
    h(
      "table",
      { "aria-label": label },
      h("thead", h("tr", shown.map(head))),
      h(
        "tbody",
        rows.map((row) => tableRow(shown, row, key?.(row))),
      ),
    ),
  );
}

function tableRow(columns, row, key) {
  const cell = (column) =>
    h("td", { class: classOf(column), "data-title": column.title }, column.cell(row));
  return h("tr", { "data-key": key }, columns.map(cell));
}

function classOf(column) {
  const names = ["numeric", "actions", "wide"].filter((name) => column[name]);
  return names.map((name) => `${name}-cell`).join(" ");
}
