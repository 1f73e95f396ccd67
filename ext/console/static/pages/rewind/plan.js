// Reads the plan of a rewind, and shows its keys.
//
// A goal is the query of PlanRewind. It has the `bucket`, and one of `snapshot`, `undo`, `to_ms` and
// `ago_seconds`. It may be narrowed by `prefix`, `is_one_key` and `only_adds`.

import { api, ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural, sentence } from "../../lib/format.js";
import { withLocalTimes } from "../../lib/times.js";
import { formDialog } from "../../ui/dialog.js";
import { banner, meter } from "../../ui/layout.js";
import { longList } from "../../ui/long-list.js";
import { keyText } from "../objects/names.js";

const MOST_NAMED = 100_000; // changes, and problems

/** The sums of the pages so far, with the first of their keys. */
export class Tally {
  counts = { restore: 0, delete: 0, none: 0 };
  size = 0;
  seen = 0;
  first = [];
  problems = { count: 0, first: [] };
  gaps = new Set();

  get changes() {
    return this.counts.restore + this.counts.delete;
  }

  add({ keys, unchanged, gaps }) {
    for (const gap of gaps) this.gaps.add(gap);
    this.seen += keys.length + unchanged;
    for (const entry of keys) {
      this.counts[entry.action]++;
      this.size += entry.size;
      if (entry.action !== "none" && this.first.length < MOST_NAMED) this.first.push(entry);
      if (entry.problem && ++this.problems.count <= MOST_NAMED) this.problems.first.push(entry);
    }
  }

  describe(restore, remove) {
    const restored = `${plural(this.counts.restore, "object")} (${formatBytes(this.size)})`;
    return `${restore} ${restored}, and ${remove} ${formatCount(this.counts.delete)}.`;
  }
}

/**
 * Opens a form, and reads the plan for `goalOf(values)`. The other options are those of `formDialog`.
 * Resolves to the result of `readPlan`, unless the user cancels.
 */
export function askForPlan({ body, goalOf, ...frame }) {
  const status = h("div.stack");
  const onProgress = ({ seen }) =>
    fill(status, progress(null, `Compared ${plural(seen, "name")} so far.`));
  return formDialog({
    ...frame,
    body: [body, status],
    submit: "Show the plan",
    action: (values, signal) => readPlan(goalOf(values), { signal, onProgress }),
    onFailure: () => fill(status),
  });
}

/** Resolves to the fields of RewindPlan, the `tally` of all pages, and the `goal` without an age. */
export async function readPlan({ ago_seconds: age, ...goal }, { signal, onProgress } = {}) {
  const read = (query) =>
    api.get("/bucket/rewind/plan", { ...goal, ...query }, { signal }).catch(throwWithLocalTimes);
  let { page, ...plan } = await read({ ago_seconds: age });
  if (age !== undefined) goal.to_ms = plan.to_ms;
  const tally = new Tally();
  tally.add(page);
  while (page.after != null) {
    onProgress?.(tally);
    ({ page } = await read({ after: page.after }));
    tally.add(page);
  }
  return { ...plan, goal, tally };
}

/** Throws an error again, with the times of its message in the browser's time zone. */
export function throwWithLocalTimes(error) {
  throw error instanceof ApiError
    ? new ApiError(error.status, withLocalTimes(error.message))
    : error;
}

/** Returns the list of the keys that change. */
export function changeList(goal, { first, changes }) {
  const line = ({ key, action }) => [nameOf(goal, key), h("span.muted", `: ${action}`)];
  return keyList("Changes", first, changes, line);
}

/** Returns the warnings about the keys that do not get their earlier state, or may not. */
export function doubts(goal, { problems, gaps }) {
  const explain = (gap) =>
    h("p", `A deletion of a version by its id may go unnoticed, because ${withLocalTimes(gap)}.`);
  return [gaps.size > 0 && banner("warning", [...gaps].map(explain)), problemList(goal, problems)];
}

/** Returns a bar with a line of text. A `fraction` of null means that the extent is unknown. */
export function progress(fraction, text) {
  return [meter(fraction, { label: "Progress", role: "progressbar" }), h("p.muted", text)];
}

/** Returns the bucket and the prefix of a goal as one path. */
export function placeOf({ bucket, prefix = "" }) {
  return `${bucket}/${prefix}`;
}

function problemList(goal, { count, first }) {
  if (!count) return null;
  const line = ({ key, problem }) => [
    nameOf(goal, key),
    h("span.muted", `: ${sentence(withLocalTimes(problem))}`),
  ];
  return [
    banner("warning", h("p", `${plural(count, "object")} cannot be returned to that time.`)),
    keyList("Problems", first, count, line),
  ];
}

function keyList(label, first, count, line) {
  const rest = `There are ${formatCount(count - first.length)} more. The command storectl bucket rewind --dry-run names them all.`;
  return [longList(label, first, line), count > first.length && h("p.muted", rest)];
}

function nameOf({ prefix = "" }, key) {
  return keyText(key.slice(prefix.length) || key);
}
