// The links from a bucket down to a directory.

import { h } from "../../lib/dom.js";
import { icon } from "../../ui/icons.js";
import { keyText } from "./names.js";

/** Returns a link for the bucket and for each directory of `prefix`. `link(prefix)` is its address. */
export function pathSteps(bucket, prefix, link) {
  const segments = prefix.split("/").slice(0, -1);
  const step = (label, depth) => {
    const directory = segments
      .slice(0, depth)
      .map((segment) => `${segment}/`)
      .join("");
    const current = depth === segments.length ? "location" : null;
    return h("li", h("a", { href: link(directory), "aria-current": current }, label));
  };
  const labels = [[icon("bucket"), " ", bucket], ...segments.map(keyText)];
  return h("nav.path", { "aria-label": "Directory" }, h("ol", labels.map(step)));
}
