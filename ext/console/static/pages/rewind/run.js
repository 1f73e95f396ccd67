// The dialogs that carry out the plan of a rewind, continue it, and undo it.

import { api, ApiError, isOutage } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatExactTime, sentence } from "../../lib/format.js";
import { loadFromTab, storeInTab } from "../../lib/storage.js";
import { formatPreciseTime, withLocalTimes } from "../../lib/times.js";
import { beginUnfinished, endUnfinished } from "../../lib/unfinished.js";
import { formDialog, messageDialog } from "../../ui/dialog.js";
import { checkbox } from "../../ui/form.js";
import { keyLabel, keyText } from "../objects/names.js";
import {
  askForPlan,
  changeList,
  doubts,
  placeOf,
  progress,
  Tally,
  throwWithLocalTimes,
} from "./plan.js";

const UNDO_BY_SNAPSHOT =
  "The undo returns only the objects that were changed then, and spares what clients have written since.";
const UNDO_BY_TIME = "That also reverts what clients have written since.";

/** Returns the last rewind of a bucket that this tab has begun, or null. It says whether it `isFinished`. */
export function lastRewind(bucket) {
  return loadFromTab(itemOf(bucket));
}

/**
 * Shows a plan, and carries it out if the user agrees. `verb` is "Rewind", "Restore" or "Undo".
 * Resolves when the last dialog has closed.
 */
export async function carryOut(verb, { tally, notes, ...plan }) {
  const rewind = { ...plan, verb };
  const subject = keyText(placeOf(rewind.goal));
  const hint = h("p.hint", withLocalTimes(notes.join(" ")));
  if (!tally.changes) {
    if (rewind.isContinued) remember(rewind, { isFinished: true });
    const body = [describeGoal(rewind), doubts(rewind.goal, tally), hint];
    await messageDialog({ title: "There is nothing to change", subject, body });
    return;
  }
  const done = await confirmAndRun(rewind, tally, hint);
  if (!done) return;
  const hasChanged = done.changes > 0 || rewind.isContinued;
  const wantsUndo = await messageDialog({
    title: `The ${verb.toLowerCase()} ${describeOutcome(done)}`,
    subject,
    body: [
      h("p", done.describe("Restored", "deleted")),
      doubts(rewind.goal, done),
      hasChanged && h("p", describeUndo(rewind)),
    ],
    offer: hasChanged && "Undo…",
  });
  if (wantsUndo) await openUndo(rewind);
}

/** Undoes a rewind. Of one that has taken an `undo_snapshot`, the `goal` needs only the bucket. */
export async function openUndo({ goal, undo_snapshot: undo, undo_ms: time }) {
  const { bucket, prefix } = goal;
  const text = undo
    ? UNDO_BY_SNAPSHOT
    : `No snapshot was taken, so this rewinds to ${formatPreciseTime(time)}. ${UNDO_BY_TIME}`;
  const plan = await askForPlan({
    title: `Undo the rewind of ${formatExactTime(time)}`,
    subject: keyText(placeOf(goal)),
    body: h("p", text),
    goalOf: () => (undo ? { bucket, undo } : { bucket, prefix, to_ms: time }),
  });
  if (plan) await carryOut(undo ? "Undo" : "Rewind", plan);
}

/** Continues a rewind under its first mark, so that one undo covers all its runs. */
export async function openContinuation(rewind) {
  const plan = await askForPlan({
    title: `Continue the ${rewind.verb.toLowerCase()}`,
    subject: keyText(placeOf(rewind.goal)),
    body: [describeGoal(rewind), h("p", "What clients have written since it began is spared.")],
    goalOf: () => rewind.goal,
  });
  if (plan) await carryOut(rewind.verb, { ...plan, ...rewind, isContinued: true });
}

// Resolves to the Tally of what was done, unless the user cancels.
async function confirmAndRun(rewind, tally, hint) {
  const { verb, goal, to_ms, planned } = rewind;
  const [subject, status, done] = [keyText(placeOf(goal)), h("div.stack"), new Tally()];
  const request = { ...goal, to_ms, planned, needs_snapshot: Boolean(rewind.undo_snapshot) };
  const noun = verb.toLowerCase();
  const wayOn =
    "To continue or undo it, open the bucket in this tab of the browser, and choose Rewind.";
  let [after, hasBegun] = ["", false];
  const consent = checkbox("Go on, although an object may get a wrong state", {
    name: "accepts_gaps",
    hint: "Otherwise, rewind to a snapshot, or bring back a node that is away.",
    required: true,
  });
  async function action(values, signal) {
    request.accepts_gaps = Boolean(values.accepts_gaps);
    hasBegun = true;
    remember(rewind, { isFinished: false });
    beginUnfinished(`The ${noun} of ${keyLabel(placeOf(goal))} has stopped halfway. ${wayOn}`);
    while (after != null) {
      const text = `${done.describe("Restored", "deleted")} Keep this dialog open.`;
      fill(status, progress(done.seen / tally.seen, text));
      const page = await api
        .post("/bucket/rewind", { ...request, after }, { signal })
        .catch((error) => explainFailure(error, verb));
      done.add(page);
      after = page.after;
    }
    remember(rewind, { isFinished: true });
  }
  const isDone = await formDialog({
    title: `${verb}?`,
    subject,
    body: [
      describeGoal(rewind),
      h("p", tally.describe("This restores", "deletes")),
      changeList(goal, tally),
      doubts(goal, tally),
      tally.gaps.size > 0 && consent,
      h("p", describeUndo(rewind)),
      hint,
      status,
    ],
    submit: verb,
    action,
    onFailure: () => fill(status),
  });
  endUnfinished();
  if (hasBegun && !isDone) {
    await messageDialog({ title: `The ${noun} has stopped halfway`, subject, body: h("p", wayOn) });
  }
  return isDone && done;
}

function explainFailure(error, verb) {
  if (!isOutage(error)) throwWithLocalTimes(error);
  const advice = `Nothing is lost. Choose ${verb} again to continue.`;
  throw new ApiError(error.status, `${sentence(error.message)} ${advice}`);
}

function describeGoal({ goal, to_ms: time }) {
  const when = h("strong", formatExactTime(time));
  if (goal.undo) return h("p", "Back to the state before the rewind of ", when, ".");
  if (!goal.snapshot) return h("p", "Back to ", when, ` (${formatPreciseTime(time)}).`);
  return h(
    "p",
    ["Back to the snapshot ", h("strong", goal.snapshot), " of ", when, ". "],
    "A restored object replaces the present one with its name. ",
    !goal.is_one_key && `Objects with new names are ${goal.only_adds ? "kept" : "deleted"}.`,
  );
}

function describeUndo({ undo_snapshot: snapshot, undo_ms: time }) {
  if (snapshot) return `For seven days, the temporary snapshot ${snapshot} lets you undo this.`;
  return `All versions are kept. To undo this, rewind to ${formatPreciseTime(time)}. ${UNDO_BY_TIME}`;
}

function describeOutcome({ problems, gaps }) {
  if (problems.count) return "is incomplete";
  return gaps.size ? "may be incomplete" : "is complete";
}

function remember(rewind, { isFinished }) {
  storeInTab(itemOf(rewind.goal.bucket), { ...rewind, isFinished });
}

function itemOf(bucket) {
  return `storectl-rewind-${bucket}`;
}
