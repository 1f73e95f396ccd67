// A chart of what takes the space of a bucket, in which one can descend into a directory.

import { api } from "../../lib/api.js";
import { fill, h, patch } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { currentAddress, href } from "../../lib/router.js";
import { button } from "../../ui/button.js";
import { legend } from "../../ui/chart.js";
import { icon } from "../../ui/icons.js";
import { banner, card } from "../../ui/layout.js";
import { emptyState, errorBanner, loadingState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { keyText, parentOf } from "../objects/names.js";
import { pathSteps } from "../objects/path.js";

const FIRST_BARS = 15;
const MORE_BARS = 100;
const MOST_OBJECTS = 10;
const SIZES = [
  { label: "Current objects", tone: "info", value: (usage) => usage.current_bytes },
  { label: "Old versions", tone: "second", value: (usage) => usage.noncurrent_bytes },
  { label: "Incomplete uploads", tone: "warning", value: (usage) => usage.upload_bytes },
];
const NOTHING = { objects: 0, current_bytes: 0, noncurrent_bytes: 0, upload_bytes: 0 };

/** Returns the card for the directory that the address names. Leaving the page ends its scan. */
export function directoriesCard(bucket, signal) {
  const prefix = (currentAddress().query.prefix ?? "").replace(/[^/]$/, "$&/");
  const link = (directory) => href(`/buckets/${bucket}/usage`, { prefix: directory });
  const [status, content] = [h("div.row.spread"), h("div.stack", loadingState())];
  const stopped = new AbortController();
  const scan = { directories: new Map(), largest: [], largestOld: [], scanned: 0 };
  let bars = FIRST_BARS;
  function showMore() {
    bars += MORE_BARS;
    show();
  }
  const progress = h("p.muted.small", { role: "status" }, "Scanning…");
  fill(status, progress, button("Stop", { kind: "small", onclick: () => stopped.abort() }));
  function show() {
    progress.textContent = `Scanning… ${plural(scan.scanned, "version")} so far`;
    patch(content, draw(scan, { bucket, prefix, link, bars, showMore }));
  }
  measure({ bucket, prefix }, scan, AbortSignal.any([signal, stopped.signal]), show).then(
    () => fill(status, h("p.muted.small", { role: "status" }, describeWhole(scan))),
    (error) => {
      if (signal.aborted) return;
      const text = `The scan ended after ${plural(scan.scanned, "version")}, so the sizes are too small.`;
      if (!scan.scanned) fill(content);
      fill(
        status,
        !stopped.signal.aborted && errorBanner(error),
        scan.scanned > 0 && banner("warning", h("p", text)),
      );
    },
  );
  return card(
    { title: "What takes the space" },
    h("div.row", pathSteps(bucket, prefix, link)),
    status,
    content,
  );
}

async function measure(query, scan, signal, onPage) {
  let cursor;
  do {
    const page = await api.get("/bucket/directories", { ...query, cursor }, { signal });
    for (const usage of page.directories) {
      scan.directories.set(usage.prefix, add(usage, scan.directories.get(usage.prefix)));
    }
    scan.largest = keepLargest([...scan.largest, ...page.largest]);
    scan.largestOld = keepLargest([...scan.largestOld, ...page.largest_old]);
    scan.scanned += page.scanned;
    onPage();
    cursor = page.cursor;
  } while (cursor);
}

function keepLargest(keys) {
  return keys.sort((a, b) => b.bytes - a.bytes).slice(0, MOST_OBJECTS);
}

function add(usage, other = NOTHING) {
  const sums = Object.keys(NOTHING).map((name) => [name, usage[name] + other[name]]);
  return { ...usage, ...Object.fromEntries(sums) };
}

function sum(usages) {
  return usages.reduce((total, usage) => add(total, usage), NOTHING);
}

function totalOf(usage) {
  return usage.current_bytes + usage.noncurrent_bytes + usage.upload_bytes;
}

function describeWhole({ directories }) {
  const whole = sum([...directories.values()]);
  return `${formatBytes(totalOf(whole))} in all, with ${plural(whole.objects, "current object")}`;
}

function draw({ directories, largest, largestOld }, { bucket, prefix, link, bars, showMore }) {
  const ranked = [...directories.values()].sort((a, b) => totalOf(b) - totalOf(a));
  if (!ranked.length) return emptyState({ icon: "directory", title: "Nothing is stored here" });
  const others = ranked.slice(bars);
  const rows = [...ranked.slice(0, bars), ...(others.length ? [sum(others)] : [])];
  const longest = Math.max(1, ...rows.map(totalOf));
  function name(usage) {
    if (usage.prefix === undefined) return h("span.muted", plural(others.length, "other"));
    if (usage.prefix === prefix) return h("span.muted", "Objects at this level");
    const label = keyText(usage.prefix.slice(prefix.length));
    return h("a.entry.is-directory", { href: link(usage.prefix) }, icon("directory"), label);
  }
  const row = (usage) =>
    h(
      "li",
      { "data-key": usage.prefix },
      name(usage),
      bar(usage, longest),
      h("span.size-total", formatBytes(totalOf(usage))),
    );
  return [
    legend(SIZES, sum(ranked), formatBytes),
    h("ol.size-bars", { "aria-label": "Largest directories" }, rows.map(row)),
    others.length > 0 &&
      h("div", button("Show more directories", { kind: "small", onclick: showMore })),
    largestTable("Largest objects", largest, { bucket, prefix }),
    largestTable("Largest old versions", largestOld, { bucket, prefix, deleted: "1" }),
  ];
}

function bar(usage, longest) {
  const sizes = SIZES.filter(({ value }) => value(usage));
  const text = sizes.map(({ label, value }) => `${label}: ${formatBytes(value(usage))}`).join(", ");
  const piece = ({ tone, value }) =>
    h(`span.${tone}`, { style: { width: `${(100 * value(usage)) / longest}%` } });
  return h(
    "div.size-bar",
    { role: "img", "aria-label": text || "Empty", title: text },
    sizes.map(piece),
  );
}

function largestTable(title, rows, { bucket, prefix, deleted }) {
  if (!rows.length) return null;
  const link = ({ key }) =>
    h(
      "a.entry",
      { href: href(`/objects/${bucket}`, { prefix: parentOf({ key }), deleted, key }) },
      keyText(key.slice(prefix.length)),
    );
  return table({
    label: title,
    rows,
    key: ({ key }) => key,
    columns: [
      { title, wide: true, cell: link },
      { title: "Size", numeric: true, cell: ({ bytes }) => formatBytes(bytes) },
    ],
  });
}
