// Repair and scrubbing: their progress, their expected end, and their controls.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import {
  formatBytes,
  formatCount,
  formatDuration,
  formatPercent,
  plural,
} from "../../lib/format.js";
import { hasFailed, lostCopies } from "../../lib/health.js";
import { may } from "../../lib/session.js";
import { Shown } from "../../lib/shown.js";
import { loadStatus } from "../../lib/status.js";
import { button } from "../../ui/button.js";
import { confirmDialog, formDialog, openDialog } from "../../ui/dialog.js";
import { field } from "../../ui/form.js";
import { badge, banner, card, facts, meter } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { timeAgo } from "../../ui/text.js";
import { keyText } from "../objects/names.js";
import { lostKeysBanner } from "./lost-keys.js";
import { change } from "./plan-dialog.js";
import { fullName, isUnderRepair } from "./snapshot.js";
import { describeItem, showVerdict, versionColumn } from "./verdict.js";

/** Returns the card with the drives that are being rebuilt or repaired. */
export function repairCard({ status, drives }) {
  const { paused, mib_per_second: limit } = status.background;
  const progress = (drive) =>
    h(
      "div.progress",
      h("strong", fullName(drive)),
      repairMeter(drive),
      h("p.hint", describeRepair(drive)),
    );
  const [working, recoding] = [drives.filter(isUnderRepair), status.code_change];
  const isWaiting = drives.some((drive) => drive.set !== null && hasFailed(drive));
  const idle = isWaiting
    ? {
        icon: "clock",
        title: "Waiting for drives",
        text: "Repair begins when they return, or are replaced.",
      }
    : { icon: "check", tone: "ok", title: "No shard is missing" };
  return card(
    {
      title: "Repair",
      kind: "repair",
      description: limit
        ? `At most ${limit} MiB/s on each drive`
        : "As fast as client traffic allows",
      actions: [
        paused && badge("warning", "Paused"),
        may("admin:ThrottleBackgroundWork") &&
          button("Limit…", { kind: "small", onclick: () => throttle(limit) }),
        pauseButton(paused),
      ],
    },
    unreadableBanner(status),
    lostKeysBanner(drives),
    lostCopiesBanner(lostCopies(status)),
    status.moves && moveProgress("Moving data", status.moves),
    recoding && moveProgress(`Changing the code to ${recoding.code}`, recoding.progress),
    working.length || status.moves || recoding ? working.map(progress) : emptyState(idle),
  );
}

function moveProgress(label, progress) {
  const { moved_bytes: moved, left_bytes: left, seconds_left, waits_because } = progress;
  const total = moved + left;
  const fraction = moved === null ? null : moved / Math.max(1, total);
  const end = seconds_left === null ? "" : `, done in about ${formatDuration(seconds_left)}`;
  const text =
    fraction === null
      ? "Not measured yet"
      : `${formatPercent(fraction)} of about ${formatBytes(total)}${end}`;
  return h(
    "div.progress",
    h("strong", label),
    meter(fraction, { label, role: "progressbar" }),
    h("p.hint", waits_because ? `${text}. It waits, because ${waits_because}.` : text),
  );
}

/** Returns the card with the progress of verifying all data. */
export function scrubCard({ status: { scrub, background, tiers }, drives }) {
  const started = background.paused
    ? "The scrub of all drives begins when repair and scrubbing are resumed."
    : "The scrub of all drives has been started.";
  const start = () => change("/scrub/start", {}, started);
  return card(
    {
      title: "Scrub",
      description: "Reads all data, and verifies its checksums",
      actions: [
        background.paused && badge("warning", "Paused"),
        may("admin:SetScrubWindow") &&
          button("Window…", { kind: "small", onclick: () => setWindow(background.scrub_window) }),
        may("admin:GetScrubVerdict") && button("Verdict", { kind: "small", onclick: showVerdict }),
        may("admin:StartScrub") &&
          button("Scrub now", { icon: "refresh", kind: "small", onclick: start }),
      ],
    },
    drives.some((drive) => drive.scrub?.is_window_too_short) &&
      banner("warning", h("p", "The window is too short to verify all data in the scrub period.")),
    facts([
      [
        "Progress",
        h(
          "div.progress",
          describeScrub(scrub, scrub.now_ms),
          scrub.progress !== null &&
            scrub.progress < 1 &&
            meter(scrub.progress, { label: "Scrub", role: "progressbar" }),
        ),
      ],
      [
        "All data verified",
        scrub.checked_ms === null ? "Not known" : timeAgo(scrub.checked_ms, scrub.now_ms),
      ],
      ["Window", background.scrub_window ? `${background.scrub_window} UTC` : "Any time"],
      ["Corruptions found", formatCount(scrub.corruptions)],
      ...(tiers ?? []).map(({ tier, checked_ms: checked }) => [
        `Tier ${tier} checked`,
        checked === null ? "Not yet" : timeAgo(checked, scrub.now_ms),
      ]),
    ]),
  );
}

/** Returns the progress bar of a drive that is under repair. */
export function repairMeter(drive) {
  return meter(drive.vitals?.repair?.progress, { label: "Repair", role: "progressbar" });
}

/** Describes the stage and the expected end of a drive's repair. */
export function describeRepair({ state, votes, missing_shards: missing, vitals }) {
  if (state === "coming") return "Copying its share of the data";
  if (!votes) return "Copying object metadata";
  if (!missing) return "Finding the missing shards";
  const seconds = vitals?.repair?.seconds_left;
  return `${plural(missing, "shard")} left${seconds == null ? "" : `, done in about ${formatDuration(seconds)}`}`;
}

/** Describes the progress and the expected end of a scrub. */
export function describeScrub({ progress, end_ms: end }, now) {
  if (progress === null) return "Not known";
  if (progress >= 1) return "Finished";
  return `${formatPercent(progress)}${end === null ? "" : `, done in about ${formatDuration((end - now) / 1000)}`}`;
}

function pauseButton(isPaused) {
  const [label, icon, action, path, done] = isPaused
    ? ["Resume", "play", "admin:ResumeBackgroundWork", "/heal/resume", "resumed"]
    : ["Pause", "pause", "admin:PauseBackgroundWork", "/heal/pause", "paused"];
  const onclick = () => change(path, {}, `Repair and scrubbing are ${done} on all nodes.`);
  return may(action) && button(label, { icon, kind: "small", onclick });
}

function shownSetting(name, value) {
  const read = async () => [(await loadStatus()).background[name]];
  return new Shown("This setting has changed", [value], read);
}

function throttle(limit) {
  return formDialog({
    shown: shownSetting("mib_per_second", limit),
    title: "Limit repair and scrubbing",
    body: field("MiB per second on each drive", {
      name: "rate",
      type: "number",
      min: 0.01,
      step: "any",
      value: limit,
      hint: "Leave it empty for no limit. Background work always yields to client traffic.",
    }),
    submit: "Set the limit",
    action: ({ rate }) =>
      change(
        "/heal/speed",
        { mib_per_second: rate ? Number(rate) : null },
        "The limit has been changed.",
      ),
  });
}

function setWindow(current) {
  return formDialog({
    shown: shownSetting("scrub_window", current),
    title: "Set the scrub window",
    body: field("Hours in UTC", {
      name: "hours",
      value: current,
      hint: "For example 22:00-06:00, or Sat,Sun 00:00-24:00. Leave it empty to scrub at any time.",
    }),
    submit: "Set the window",
    action: ({ hours }) =>
      change("/scrub/window", { window: hours.trim() || null }, "The window has been changed."),
  });
}

function unreadableBanner({
  unreadable: { objects, may_be_more: mayBeMore },
  has_quorum: hasQuorum,
}) {
  if (!objects && !(mayBeMore && hasQuorum)) return null;
  const count = objects
    ? `${mayBeMore ? "At least " : ""}${plural(objects, "object")} cannot be read`
    : "Some objects may be unreadable";
  return banner(
    "danger",
    h("p", `${count}, because drives are missing or data is damaged.`),
    may("admin:GetRepairStatus") && button("List them", { kind: "small", onclick: showUnreadable }),
  );
}

async function showUnreadable() {
  const { lost, are_all_lost_shown: isComplete } = await api.get("/heal");
  const columns = [
    { title: "Key", wide: true, cell: (object) => keyText(object.key) },
    { title: "Bucket", cell: (object) => object.bucket },
    { title: "Shards", numeric: true, cell: (object) => `${object.shards} of ${object.needed}` },
    versionColumn,
    { title: "Holds up", cell: (object) => object.holds_up.join(", ") || "Nothing" },
  ];
  if (may("admin:GiveUpObject")) {
    const cell = (object) =>
      button("Give up…", { kind: "small", onclick: () => giveUp(object, dialog.close) });
    columns.push({ title: "Action", cell });
  }
  const dialog = openDialog({
    title: "Unreadable objects",
    kind: "wide",
    body: [
      h("p", "If their drives are permanently lost, upload these objects again or delete them."),
      table({
        label: "Unreadable objects",
        columns,
        rows: lost,
        empty: emptyState({ title: "None was found" }),
      }),
      !isComplete && h("p.hint", "There may be more, because the search was cut short."),
    ],
  });
}

function giveUp(object, onDone) {
  const { bucket, key, version_id, upload_id, part, metadata } = object;
  const request = { bucket, key, version_id, upload_id, part, metadata };
  return confirmDialog({
    title: "Give up this object?",
    body: [
      facts([
        ["Object", keyText(`${bucket}/${key}`)],
        ["Version", h("span.mono", describeItem(object))],
      ]),
      h("p", "It is deleted with its intact ranges, regardless of any retention or legal hold."),
    ],
    submit: "Give up",
    action: () => change("/heal/give-up", request, "The object has been given up.").then(onDone),
  });
}

function lostCopiesBanner(count) {
  if (!count) return null;
  return banner(
    "danger",
    h("p", `${plural(count, "copy on a tier is", "copies on tiers are")} missing or corrupt.`),
    may("admin:GetRepairStatus") &&
      button("List the copies", { kind: "small", onclick: showLostCopies }),
  );
}

async function showLostCopies() {
  const { lost_copies: rows, lost_copy_count: count } = await api.get("/heal");
  const columns = [
    { title: "Key", wide: true, cell: (one) => keyText(one.key) },
    { title: "Bucket", cell: (one) => one.bucket },
    versionColumn,
    { title: "Tier", cell: (one) => one.tier },
  ];
  const empty = emptyState({ title: "None was found" });
  openDialog({
    title: "Lost copies",
    kind: "wide",
    body: [
      h("p", "Put the copies back on the remote and scrub, or upload these objects again."),
      table({ label: "Lost copies", columns, rows, empty }),
      count > rows.length && h("p.hint", "The others are in the log, as TierCopyLost."),
    ],
  });
}
