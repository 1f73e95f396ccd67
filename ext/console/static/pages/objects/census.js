// Counts what a deletion or a rule would take, while its dialog waits for the user's decision.

import { h, patch } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { button } from "../../ui/button.js";
import { message } from "../../ui/text.js";
import { expand } from "./expansion.js";

/** Returns whether an entry of either kind of listing is the current version of an object. */
export function isCurrent({ isLatest = true, isDeleted }) {
  return isLatest && !isDeleted;
}

/** Returns whether an entry is an old version with data. */
export function isOld({ isLatest = true, isDeleted }) {
  return !isLatest && !isDeleted;
}

/** A count by listing, with an `element` that shows its progress and its result. */
export class Census {
  element = h("div.stack", { hidden: true });
  #counting = null; // the AbortController of the count that is on display

  constructor(bucket) {
    this.bucket = bucket;
  }

  /**
   * Counts the objects in some entries, or `withVersions` their versions, in place of any earlier
   * count. Each of the `rows` has a `label`, a `noun`, and a function that `selects` what it counts.
   */
  async count(entries, rows, { withVersions }) {
    this.clear();
    const counting = (this.#counting = new AbortController());
    const totals = rows.map((row) => ({ ...row, count: 0, bytes: 0 }));
    const show = (note) => {
      if (this.#counting !== counting) return;
      const list = totals.map((total) => line(total, { isPartial: Boolean(note) }));
      patch(this.element, h("ul.amounts", { "aria-label": "Amount" }, list), note);
    };
    const stop = button("Stop counting", { kind: "small", onclick: () => counting.abort() });
    const progress = h("div.row", h("p.muted", "Counting…"), stop);
    this.element.hidden = false;
    show(progress);
    try {
      for await (const page of this.#pages(entries, { withVersions, signal: counting.signal })) {
        for (const total of totals) addUp(total, page);
        show(progress);
      }
      show(null);
    } catch (error) {
      const why = counting.signal.aborted ? "It was stopped." : message(error.message);
      show(h("p.muted", "The count is incomplete. ", why));
    }
  }

  /** Ends the count and hides it. A dialog must call this when it closes. */
  clear() {
    this.#counting?.abort();
    this.#counting = null;
    this.element.hidden = true;
  }

  async *#pages(entries, options) {
    const needsListing = ({ isDirectory }) => isDirectory || options.withVersions;
    yield entries.filter((entry) => !needsListing(entry));
    for (const entry of entries.filter(needsListing)) yield* expand(this.bucket, entry, options);
  }
}

function addUp(total, page) {
  for (const { size } of page.filter(total.selects)) {
    total.count++;
    total.bytes += size;
  }
}

function line({ label, noun, count, bytes }, { isPartial }) {
  const amount = `${plural(count, noun)} (${formatBytes(bytes)})`;
  return h("li", `${label}: `, h("strong", isPartial ? `at least ${amount}` : amount));
}
