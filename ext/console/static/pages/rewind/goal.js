// The dialog that asks to which time or snapshot a bucket or a directory is to return.

import { ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatExactTime } from "../../lib/format.js";
import { parseTime } from "../../lib/times.js";
import { button } from "../../ui/button.js";
import { field, select } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { readVersioningIfAllowed } from "../buckets/configuration.js";
import { keyText } from "../objects/names.js";
import { listSnapshotsIfAllowed } from "../snapshots/listing.js";
import { askForPlan, placeOf } from "./plan.js";
import { carryOut, lastRewind, openContinuation, openUndo } from "./run.js";

const SECONDS = { s: 1, m: 60, h: 3600, d: 86400 };

/**
 * Asks for the goal, shows the plan, and carries it out. `chosen` names the snapshot to propose.
 * Resolves when the last dialog has closed.
 */
export async function openRewind(bucket, prefix, chosen) {
  const [snapshots, versioning] = await Promise.all([
    listSnapshotsIfAllowed(bucket),
    readVersioningIfAllowed(bucket),
  ]);
  const newestFirst = snapshots?.toReversed() ?? [];
  const hasHistory = versioning === "Enabled" || versioning === null;
  const proposal = hasHistory ? null : newestFirst.find(({ kind }) => kind !== "temporary");
  const last = lastRewind(bucket);
  let openInstead;
  const plan = await askForPlan({
    title: "Rewind to an earlier time",
    subject: keyText(placeOf({ bucket, prefix })),
    body: [
      last && lastRewindNote(last, (open) => (openInstead = open)),
      goalInputs(newestFirst, chosen ?? proposal?.name ?? ""),
    ],
    goalOf: ({ snapshot, time }) => ({
      bucket,
      prefix,
      ...(snapshot ? { snapshot } : queryForTime(time)),
    }),
  });
  if (openInstead) await openInstead(last);
  else if (plan) await carryOut("Rewind", plan);
}

// Its buttons close the dialog, and pass the function that takes over to `onChoice`.
function lastRewindNote({ verb, goal, undo_ms: time, isFinished }, onChoice) {
  const offer = (label, open) => {
    const onclick = ({ currentTarget }) => {
      onChoice(open);
      currentTarget.closest("dialog").close();
    };
    return button(label, { kind: "small", onclick });
  };
  const state = isFinished ? "" : ", and has stopped halfway";
  const text = [
    `Your last ${verb.toLowerCase()}, of `,
    keyText(placeOf(goal)),
    `, began on ${formatExactTime(time)}${state}.`,
  ];
  const offers = [!isFinished && offer("Continue…", openContinuation), offer("Undo…", openUndo)];
  return banner(
    isFinished ? "neutral" : "warning",
    h("div.stack", h("p", text), h("div.row", offers)),
  );
}

function goalInputs(snapshots, value) {
  const forTime = timeInputs();
  if (!snapshots.length) return forTime;
  const details = h("div.stack");
  const showDetails = (name) => fill(details, !name && forTime);
  showDetails(value);
  const option = ({ name, created_ms: time }) => [name, `${name} (${formatExactTime(time)})`];
  const choice = select("Return to", {
    name: "snapshot",
    options: [["", "A time"], ...snapshots.map(option)],
    value,
    hint: "A snapshot is exact. A time needs versioning.",
    onchange: ({ target }) => showDetails(target.value),
  });
  return [choice, details];
}

function timeInputs() {
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  const hint = `An age such as 30m, 2h or 7d, or a date such as 2026-03-01 14:30 in your time zone (${timeZone}).`;
  const typed = field("Time", {
    name: "time",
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
