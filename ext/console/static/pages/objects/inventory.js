// The one list of what a dialog will delete, move or copy. It is made before the user can confirm, and
// the action takes nothing else.

import { ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { button } from "../../ui/button.js";
import { longList } from "../../ui/long-list.js";
import { Census } from "./census.js";
import { keyText } from "./names.js";

const MOST_ENTRIES = 100_000; // since the browser keeps them in memory

/** The list, with an `element` that counts and names its entries. */
export class Inventory {
  /** The entries, or null until all of them are known. */
  entries = null;
  #census = new Census();
  #footer = h("div", { hidden: true });
  #latest = null; // the promise of the count that is on display
  #wayOut;
  #onChange;
  element = h("div.stack", { hidden: true }, this.#census.element, this.#footer);

  /** `wayOut` advises a user whose list is too long. `onChange` is called when `entries` changes. */
  constructor({ wayOut, onChange }) {
    this.#wayOut = wayOut;
    this.#onChange = onChange;
  }

  /** Makes the list anew. The arguments are those of `Census.count`. */
  async take(list, rows) {
    const entries = [];
    this.clear();
    this.element.hidden = false;
    const counting = this.#census.count((signal) => this.#collect(list(signal), entries), rows);
    this.#latest = counting;
    const isComplete = await counting;
    if (this.#latest !== counting) return;
    this.#footer.hidden = entries.length > MOST_ENTRIES || (isComplete && !entries.length);
    if (isComplete) {
      fill(this.#footer, names(entries));
      this.#setEntries(entries);
    } else {
      const onclick = () => this.take(list, rows);
      fill(this.#footer, button("Count again", { kind: "small", onclick }));
    }
  }

  /** Forgets the list and hides it. A dialog must call this when it closes. */
  clear() {
    this.#census.clear();
    this.#latest = null;
    this.element.hidden = true;
    this.#footer.hidden = true;
    this.#setEntries(null);
  }

  #setEntries(entries) {
    this.entries = entries;
    this.#onChange();
  }

  async *#collect(pages, entries) {
    for await (const page of pages) {
      for (const entry of page) entries.push(entry);
      yield page;
      if (entries.length > MOST_ENTRIES) {
        const limit = `The console takes at most ${formatCount(MOST_ENTRIES)} objects and versions at a time.`;
        throw new ApiError(400, `${limit} ${this.#wayOut}`);
      }
    }
  }
}

function names(entries) {
  const line = (entry) => [keyText(entry.key), h("span.muted", describeKind(entry))];
  return h("details", h("summary", "Show the list"), longList("All keys", entries, line));
}

function describeKind({ uploadId, isDeleted, isLatest = true }) {
  if (uploadId) return ": incomplete upload";
  if (isDeleted) return ": delete marker";
  return isLatest ? "" : ": old version";
}
