// A list in a dialog that may have very many lines. It scrolls, and grows on request.

import { fill, h } from "../lib/dom.js";
import { formatCount } from "../lib/format.js";
import { button } from "./button.js";

const LINES_AT_A_TIME = 1000;

/** Returns the list. `line(item)` returns the content of an item's line. */
export function longList(label, items, line) {
  const list = h("ul.entry-list.long-list", { "aria-label": label, tabindex: 0 });
  const footer = h("div");
  function grow() {
    const start = list.children.length;
    list.append(...items.slice(start, start + LINES_AT_A_TIME).map((item) => h("li", line(item))));
    const left = items.length - list.children.length;
    footer.hidden = !left;
    fill(footer, button(`Show more (${formatCount(left)} left)`, { kind: "small", onclick: grow }));
  }
  grow();
  return h("div.stack", list, footer);
}
