// Sorts a directory. S3 lists only by ascending key, so any other order needs all of its entries.

import { h } from "../../lib/dom.js";
import { menu } from "../../ui/button.js";
import { icon } from "../../ui/icons.js";

/** The most entries that are read for one sorted listing. */
export const MOST_SORTED = 10_000;
/** The order of S3, which needs no sorting. */
export const KEY_ORDER = "name";
/** The orders and their labels. An order is a column, with a minus sign if it is descending. */
export const ORDERS = {
  name: "Name, ascending",
  "-name": "Name, descending",
  "-size": "Largest first",
  size: "Smallest first",
  "-modified": "Newest first",
  modified: "Oldest first",
};

/**
 * Reads the pages of `list(options)`, and returns their `entries` in an order, directories first.
 * `isPartial` says that there are more than those.
 */
export async function listSorted(list, options, order) {
  const entries = [];
  let [cursor, left] = [null, MOST_SORTED];
  do {
    const limit = Math.min(left, 1000);
    const page = await list({ ...options, limit, cursor });
    entries.push(...page.entries);
    [cursor, left] = [page.next, left - limit];
  } while (cursor && left);
  return { entries: sortEntries(entries, order), isPartial: Boolean(cursor) };
}

/** Sorts the entries of a listing in place, directories first, and returns them. */
export function sortEntries(entries, order) {
  if (order === "-name") entries.reverse();
  const [column, sign] = order[0] === "-" ? [order.slice(1), -1] : [order, 1];
  const kind = (entry) => (entry.isDirectory ? 0 : 1);
  // Sorting is stable, so entries that are equal stay in the order of their keys.
  return entries.sort((a, b) => kind(a) - kind(b) || sign * ((a[column] ?? 0) - (b[column] ?? 0)));
}

/** Returns the options of a table's column whose title sorts by it, by calling `onSort(order)`. */
export function sortableColumn(title, current, onSort) {
  const column = title.toLowerCase();
  const [first, second] = Object.keys(ORDERS).filter((order) => order.endsWith(column));
  const sort = { [column]: "ascending", [`-${column}`]: "descending" }[current];
  const onclick = () => onSort(current === first ? second : first);
  const header = h("button.sort", { type: "button", onclick }, title, sort && icon(sort));
  return { title, sort, header };
}

/** Returns a menu of the orders, for a phone, on which a table has no head. */
export function sortMenu(onSort) {
  const item = ([order, label]) => ({ label, onclick: () => onSort(order) });
  return h("span.sort-menu", menu("Sort", Object.entries(ORDERS).map(item), { kind: "small" }));
}
