// Counts what an action or a rule would take, while its dialog waits for the user's decision.

import { h, patch } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { button } from "../../ui/button.js";
import { message } from "../../ui/text.js";

/** Returns whether an entry of any kind of listing is the current version of an object. */
export function isCurrent({ isLatest = true, isDeleted, uploadId }) {
  return isLatest && !isDeleted && !uploadId;
}

/** Returns whether an entry is an old version with data. */
export function isOld({ isLatest = true, isDeleted }) {
  return !isLatest && !isDeleted;
}

/** A count by listing, with an `element` that shows its progress and its result. */
export class Census {
  element = h("div.stack", { hidden: true });
  #counting = null; // the AbortController of the count that is on display

  /**
   * Counts the entries in the pages that `list(signal)` yields, in place of any earlier count, and
   * resolves to whether it is complete. Each of the `rows` has a `label`, a `noun`, and a function that
   * `selects` what it counts. A row that `isMinor` has no size, and is left out while it counts nothing.
   */
  async count(list, rows) {
    this.clear();
    const counting = (this.#counting = new AbortController());
    const totals = rows.map((row) => ({ ...row, count: 0, bytes: 0 }));
    const show = (note) => {
      if (this.#counting !== counting) return;
      const shown = totals.filter(({ isMinor, count }) => !isMinor || count);
      const lines = shown.map((total) => line(total, { isPartial: Boolean(note) }));
      patch(this.element, h("ul.amounts", { "aria-label": "Amount" }, lines), note);
    };
    const stop = button("Stop counting", { kind: "small", onclick: () => counting.abort() });
    const progress = h("div.row", h("p.muted", "Counting…"), stop);
    this.element.hidden = false;
    show(progress);
    try {
      for await (const page of list(counting.signal)) {
        for (const total of totals) addUp(total, page);
        show(progress);
      }
      show(null);
      return this.#counting === counting;
    } catch (error) {
      const why = counting.signal.aborted ? "It was stopped." : message(error.message);
      show(h("p.muted", "The count is incomplete. ", why));
      return false;
    }
  }

  /** Ends the count and hides it. A dialog must call this when it closes. */
  clear() {
    this.#counting?.abort();
    this.#counting = null;
    this.element.hidden = true;
  }
}

function addUp(total, page) {
  for (const { size } of page.filter(total.selects)) {
    total.count++;
    total.bytes += size;
  }
}

function line({ label, noun, isMinor, count, bytes }, { isPartial }) {
  const amount = plural(count, noun) + (isMinor ? "" : ` (${formatBytes(bytes)})`);
  return h("li", `${label}: `, h("strong", isPartial ? `at least ${amount}` : amount));
}
