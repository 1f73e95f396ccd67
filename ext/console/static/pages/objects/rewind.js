// The dialogs that return a bucket or a directory to its state at an earlier time.

import { api, ApiError, isOutage } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount, formatExactTime, plural, sentence } from "../../lib/format.js";
import { formatPreciseTime, parseTime, withLocalTimes } from "../../lib/times.js";
import { beginUnfinished, endUnfinished } from "../../lib/unfinished.js";
import { button } from "../../ui/button.js";
import { formDialog, openDialog } from "../../ui/dialog.js";
import { field } from "../../ui/form.js";
import { banner, meter } from "../../ui/layout.js";
import { longList } from "../../ui/long-list.js";
import { keyLabel, keyText } from "./names.js";

const SECONDS = { s: 1, m: 60, h: 3600, d: 86400 };
const MOST_NAMED = 100_000; // changes, and problems

/** Asks for a time, shows the plan, and carries it out. Resolves when the last dialog has closed. */
export async function openRewind(bucket, prefix) {
  const scope = { bucket, prefix };
  let time = "";
  do {
    const plan = await askForTime(scope, time);
    const done = plan && (await confirmPlan(scope, plan));
    if (!done) return;
    time = await showResult(scope, done, plan);
  } while (time);
}

/** The sums of the pages so far, with the first of their keys. */
class Tally {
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

function askForTime(scope, value) {
  const status = h("div.stack");
  async function action({ time }, signal) {
    const read = (query) =>
      api.get("/bucket/rewind/plan", { ...scope, ...query }, { signal }).catch(throwWithLocalTimes);
    const first = await read(queryForTime(time));
    const tally = new Tally();
    let { page } = first;
    tally.add(page);
    while (page.after != null) {
      fill(status, progress(null, `Compared ${plural(tally.seen, "name")} so far.`));
      ({ page } = await read({ to_ms: first.to_ms, after: page.after }));
      tally.add(page);
    }
    return { ...first, tally };
  }
  return formDialog({
    title: "Rewind to an earlier time",
    subject: subjectOf(scope),
    body: [timeInputs(value), status],
    submit: "Show the plan",
    action,
    onFailure: () => fill(status),
  });
}

function timeInputs(value) {
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  const hint = `An age such as 30m, 2h or 7d, or a date such as 2026-03-01 14:30 in your time zone (${timeZone}).`;
  const typed = field("Time", {
    name: "time",
    value,
    required: true,
    hint,
    oninput: () => (picker.querySelector("input").value = ""),
  });
  const picker = field("Or pick a date", {
    type: "datetime-local",
    oninput: ({ target }) => (typed.querySelector("input").value = target.value.replace("T", " ")),
  });
  return [typed, picker];
}

function queryForTime(text) {
  const [, count, unit] = /^(\d{1,9}) ?([smhd])$/.exec(text.trim()) ?? [];
  if (unit) return { ago_seconds: count * SECONDS[unit] };
  const time = parseTime(text);
  if (time === null) {
    throw new ApiError(400, "Enter an age such as 2h, or a date such as 2026-03-01 14:30.");
  }
  return { to_ms: Math.max(0, time) };
}

function throwWithLocalTimes(error) {
  throw error instanceof ApiError
    ? new ApiError(error.status, withLocalTimes(error.message))
    : error;
}

// Resolves to the Tally of what was done, unless the user cancels.
async function confirmPlan(scope, { tally, to_ms, undo_ms, planned, notes }) {
  const [subject, status, done] = [subjectOf(scope), h("div.stack"), new Tally()];
  const when = h(
    "p",
    "Back to ",
    h("strong", formatExactTime(to_ms)),
    ` (${formatPreciseTime(to_ms)}).`,
  );
  const hint = h("p.hint", withLocalTimes(notes.join(" ")));
  if (!tally.changes) {
    const body = [when, doubts(scope, tally), hint];
    await showMessage({ title: "There is nothing to change", subject, body });
    return null;
  }
  let [after, hasBegun] = ["", false];
  const wayOn = `To continue, rewind to ${formatPreciseTime(to_ms)}. To undo it, rewind to ${formatPreciseTime(undo_ms)}.`;
  async function action(_, signal) {
    hasBegun = true;
    const place = keyLabel(`${scope.bucket}/${scope.prefix}`);
    beginUnfinished(`The rewind of ${place} has stopped halfway. ${wayOn}`);
    while (after != null) {
      const text = `${done.describe("Restored", "deleted")} Keep this dialog open.`;
      fill(status, progress(done.seen / tally.seen, text));
      const request = { ...scope, to_ms, planned, after };
      const page = await api.post("/bucket/rewind", request, { signal }).catch((error) => {
        if (!isOutage(error)) throwWithLocalTimes(error);
        const advice = "Nothing is lost. Choose Rewind again to continue.";
        throw new ApiError(error.status, `${sentence(error.message)} ${advice}`);
      });
      done.add(page);
      after = page.after;
    }
  }
  const change = ({ key, action }) => [nameOf(scope, key), h("span.muted", `: ${action}`)];
  const isDone = await formDialog({
    title: "Rewind?",
    subject,
    body: [
      when,
      h("p", tally.describe("This restores", "deletes")),
      keyList("Changes", tally.first, tally.changes, change),
      doubts(scope, tally),
      h("p", `All versions are kept. To undo this, rewind to ${formatPreciseTime(undo_ms)}.`),
      hint,
      status,
    ],
    submit: "Rewind",
    action,
    onFailure: () => fill(status),
  });
  endUnfinished();
  if (hasBegun && !isDone) {
    await showMessage({ title: "The rewind has stopped halfway", subject, body: h("p", wayOn) });
  }
  return isDone && done;
}

// Resolves to the time that undoes the rewind, if the user asks for that.
async function showResult(scope, done, { undo_ms }) {
  const wantsUndo = await showMessage({
    title: titleOf(done),
    subject: subjectOf(scope),
    body: [
      h("p", done.describe("Restored", "deleted")),
      doubts(scope, done),
      h("p", `To undo this, rewind to ${formatPreciseTime(undo_ms)}.`),
    ],
    offer: "Undo…",
  });
  return wantsUndo && formatPreciseTime(undo_ms);
}

// Resolves to whether the user has pressed the button with the label `offer`.
async function showMessage({ offer, ...frame }) {
  let isAccepted = false;
  const accept = () => {
    isAccepted = true;
    dialog.close();
  };
  const footer = [
    offer && button(offer, { onclick: accept }),
    button("Done", { kind: "primary", onclick: () => dialog.close() }),
  ];
  const dialog = openDialog({ ...frame, footer });
  await dialog.closed;
  return isAccepted;
}

function titleOf({ problems, gaps }) {
  if (problems.count) return "The rewind is incomplete";
  return gaps.size ? "The rewind may be incomplete" : "The rewind is complete";
}

function doubts(scope, { problems, gaps }) {
  const explain = (gap) =>
    h("p", `A deletion of a version by its id may go unnoticed, because ${withLocalTimes(gap)}.`);
  return [gaps.size > 0 && banner("warning", [...gaps].map(explain)), problemList(scope, problems)];
}

function problemList(scope, { count, first }) {
  if (!count) return null;
  const line = ({ key, problem }) => [
    nameOf(scope, key),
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

function progress(fraction, text) {
  return [meter(fraction, { label: "Progress", role: "progressbar" }), h("p.muted", text)];
}

function subjectOf({ bucket, prefix }) {
  return keyText(`${bucket}/${prefix}`);
}

function nameOf({ prefix }, key) {
  return keyText(key.slice(prefix.length) || key);
}
