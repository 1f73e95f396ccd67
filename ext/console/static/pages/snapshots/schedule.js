// Shows and changes the schedule of a bucket's snapshots, and the one for all buckets.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { Shown } from "../../lib/shown.js";
import { menu } from "../../ui/button.js";
import { confirmDialog, formDialog } from "../../ui/dialog.js";
import { report } from "../../ui/edit.js";
import { checkbox, field } from "../../ui/form.js";
import { card, stat } from "../../ui/layout.js";

const PERIODS = { hourly: "Hours", daily: "Days", weekly: "Weeks" };
const KINDS = Object.keys(PERIODS);

/** Returns the card for a result of `readSnapshots`. */
export function scheduleCard({ bucket, schedule: own, common }) {
  const items = [
    { label: "For this bucket", icon: "bucket", onclick: () => editSchedule(bucket) },
    { label: "For all buckets", icon: "settings", onclick: () => editSchedule("") },
  ];
  const actions = may("admin:SetSnapshotSchedule") && menu("Change", items, {});
  const source = own
    ? `This bucket has its own schedule. That for all buckets is: ${describe(common)}.`
    : "This bucket follows the schedule for all buckets.";
  return card(
    { title: "Schedule", description: "Takes and removes snapshots.", actions },
    stat("Schedule that applies", describe(own ?? common), h("p.muted.small", source)),
  );
}

// The empty name stands for all buckets that have no schedule of their own.
async function editSchedule(bucket) {
  const read = () => api.get("/snapshots", { bucket });
  const listing = await read();
  const ownOf = ({ buckets }) => (bucket ? buckets[0].schedule : null);
  const essence = (one) => [one.schedule, ownOf(one)];
  const shown = new Shown("The schedule has changed", listing, read, essence);
  const old = ownOf(listing) ?? listing.schedule;
  const subject = bucket ? `Bucket ${bucket}` : "All buckets without a schedule of their own";
  async function action(values, _, current) {
    const schedule = values.inherits ? null : countsOf(values);
    const wanted = schedule ?? listing.schedule;
    const save = () => api.post("/snapshot/schedule", { bucket, schedule });
    const affected = current.buckets.filter((one) => bucket || !one.schedule);
    if (!mayRemove(old, wanted, affected)) return save();
    const isSaved = await confirmDialog({
      title: "Remove older snapshots?",
      subject,
      body: `The new schedule keeps ${describe(wanted)}. The scheduled snapshots beyond that are removed for good.`,
      submit: "Save and remove",
      shown,
      action: save,
    });
    return Boolean(isSaved);
  }
  const isSaved = await formDialog({
    title: "Schedule of snapshots",
    subject,
    body: scheduleInputs(old, bucket && { common: listing.schedule, inherits: !ownOf(listing) }),
    submit: "Save",
    shown,
    action,
  });
  if (isSaved) report("The schedule is saved.");
}

function scheduleInputs(schedule, inheritance) {
  const number = { type: "number", min: 0, required: true };
  const counts = KINDS.map((name) =>
    field(PERIODS[name], { ...number, name, value: schedule[name] }),
  );
  const setInherited = (inherits) => {
    for (const count of counts) count.querySelector("input").disabled = inherits;
  };
  setInherited(Boolean(inheritance?.inherits));
  return [
    inheritance &&
      checkbox("Follow the schedule for all buckets", {
        name: "inherits",
        checked: inheritance.inherits,
        hint: `That schedule is: ${describe(inheritance.common)}.`,
        onchange: ({ target }) => setInherited(target.checked),
      }),
    h("p", "Keep the first snapshot of so many hours, days and weeks, in UTC."),
    counts,
    h("p.hint", "With three zeros, no snapshot is taken, and those that exist stay."),
  ];
}

// A schedule that was turned off has left its snapshots, and nothing says how many it had kept.
function mayRemove(old, wanted, buckets) {
  if (isOff(wanted)) return false;
  if (!isOff(old)) return KINDS.some((kind) => wanted[kind] < old[kind]);
  return buckets.some(({ snapshots }) => snapshots.some(({ kind }) => kind === "scheduled"));
}

function countsOf(values) {
  return Object.fromEntries(KINDS.map((kind) => [kind, Number(values[kind])]));
}

function isOff(schedule) {
  return KINDS.every((kind) => !schedule[kind]);
}

function describe(schedule) {
  const kept = KINDS.filter((kind) => schedule[kind]);
  return kept.map((kind) => `${formatCount(schedule[kind])} ${kind}`).join(", ") || "none";
}
