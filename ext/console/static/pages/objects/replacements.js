// The list of the objects that a copy or a move will replace.

import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { longList } from "../../ui/long-list.js";
import { message } from "../../ui/text.js";
import { withNewKeys } from "./destinations.js";
import { expand } from "./expansion.js";
import { findObject } from "./listing.js";
import { keyText } from "./names.js";

/** The objects at a destination, with an `element` that lists them. */
export class Replacements {
  element = h("div.stack", { hidden: true });
  /** The ETags of the objects that are shown, by their keys, or null during a search. */
  etags = new Map();
  #search = new AbortController();
  #onChange;

  /** `onChange` is called when `etags` changes. */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  /** Looks in a bucket for the new keys of some `objects`, which the `planned` entries stand for. */
  async show(bucket, planned, objects) {
    this.clear();
    const { signal } = this.#search;
    this.#setEtags(null);
    fill(this.element, h("p.muted", "Looking for objects to replace…")).hidden = false;
    let [found, content] = [[], null];
    try {
      found = await findTaken(bucket, planned, objects, signal);
      content = describe(bucket, found);
    } catch (error) {
      const text = "Nothing will be replaced, because the destination cannot be listed. ";
      content = h("p.muted", text, message(error.message));
    }
    if (signal.aborted) return;
    fill(this.element, content);
    this.#setEtags(new Map(found.map(({ key, etag }) => [key, etag])));
  }

  /** Ends the search, and hides the list, so that nothing is replaced. */
  clear() {
    this.#search.abort();
    this.#search = new AbortController();
    this.element.hidden = true;
    this.#setEtags(new Map());
  }

  #setEtags(etags) {
    this.etags = etags;
    this.#onChange();
  }
}

async function findTaken(bucket, planned, objects, signal) {
  const wanted = new Set(withNewKeys(objects, planned).map(({ to }) => to));
  const targets = planned.map(({ to, isDirectory }) => ({ key: to, isDirectory }));
  const directories = targets.filter(({ isDirectory }) => isDirectory);
  const singles = targets.filter(({ key, isDirectory }) => !isDirectory && wanted.has(key));
  const found = await Promise.all(singles.map(({ key }) => findObject(bucket, key, signal)));
  for await (const page of expand(bucket, directories, { signal })) {
    found.push(...page.filter(({ key }) => wanted.has(key)));
  }
  return found.filter(Boolean);
}

function describe(bucket, found) {
  if (!found.length) return h("p.muted", "No object to replace was found.");
  return [
    h("p", "To be replaced: ", h("strong", plural(found.length, "object"))),
    longList("To be replaced", found, ({ key }) => keyText(`${bucket}/${key}`)),
  ];
}
