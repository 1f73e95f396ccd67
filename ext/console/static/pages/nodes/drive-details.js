// The panel with everything about one drive.

import { h } from "../../lib/dom.js";
import { formatBytes, formatCompact, formatCount, formatLatency } from "../../lib/format.js";
import { driveState, hasFailed } from "../../lib/health.js";
import { button } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { badge, banner, facts } from "../../ui/layout.js";
import { emptyState, live } from "../../ui/states.js";
import { message, timeAgo } from "../../ui/text.js";
import { recordList } from "../logs/records.js";
import { describeRepair, describeScrub, repairMeter } from "./background.js";
import { driveActions } from "./drive-actions.js";
import { fullName, isUnderRepair, loadSnapshot, usedFraction } from "./snapshot.js";

const ERRORS_SHOWN = 10;

/** Opens the panel of a drive. It starts from the given snapshot, and then updates itself. */
export function showDrive(drive, snapshot) {
  const dialog = openDialog({ title: fullName(drive), kind: "drawer" });
  const snapshots = [snapshot];
  const load = () => snapshots.pop() ?? loadSnapshot(dialog.signal);
  function draw({ drives, status }) {
    const current = drives.find((one) => one.drive === drive.drive);
    if (current) return details(current, status, dialog);
    return emptyState({ icon: "drive", title: "This drive is no longer part of the cluster" });
  }
  dialog.element.querySelector(".dialog-body").append(live(dialog.signal, load, draw));
}

function details(drive, status, dialog) {
  const { tone, label } = driveState(drive, status.nodes);
  const errors = drive.disk_errors;
  const actionButton = ({ label: text, onclick, ...options }) =>
    button(text, { ...options, onclick: async () => (await onclick()) && dialog.close() });
  return [
    h("div.row", driveActions(drive, status).filter(Boolean).map(actionButton)),
    drive.reason && banner(tone, message(drive.reason)),
    errors?.is_growing &&
      banner(
        "warning",
        `This disk has had ${formatCount(errors.recent)} errors in 30 days, and should be replaced. ` +
          "If it still works, add a new drive, and then retire this one.",
      ),
    drive.index?.disk_errors?.is_growing &&
      banner(
        "warning",
        message(
          "The disk with the index has had many errors. Empty it with " +
            "`storectl drive move-index --back`, and replace it.",
        ),
      ),
    facts([
      ["State", badge(tone, label)],
      drive.path.includes("/") && ["Path", h("span.mono", drive.path)],
      Boolean(drive.device) && ["Device", h("span.mono", drive.device)],
      ...(hasFailed(drive) ? [] : figures(drive, status.scrub.now_ms)),
      ...(errors ? errorFacts(errors, status.scrub.now_ms) : []),
      ...(drive.index ? indexFacts(drive.index) : []),
      ["Id", h("span.mono", drive.drive)],
    ]),
    drive.errors && [
      h("h3", "Recent errors"),
      drive.errors.length
        ? recordList(drive.errors.slice(0, ERRORS_SHOWN))
        : h(
            "p.muted",
            drive.answers
              ? "There is none in the recent log of its node."
              : "They are in the log of its node, which does not answer.",
          ),
    ],
  ];
}

function countErrors(errors) {
  const count = (kind) => `${formatCount(errors[kind])} ${kind}`;
  return ["read", "write", "checksum"].map(count).join(", ");
}

function indexFacts({ directory, free_bytes: free, disk_errors: errors }) {
  return [
    ["Index", [h("span.mono", directory), h("span.hint", `${formatBytes(free)} free`)]],
    ["Errors of its disk", errors?.last ? countErrors(errors) : "None"],
  ];
}

function errorFacts(errors, now) {
  if (!errors.last) return [["Disk errors", "None"]];
  return [
    ["Disk errors", countErrors(errors)],
    ["Last disk error", [timeAgo(errors.last_ms, now), h("span.hint", errors.last)]],
  ];
}

function figures(drive, now) {
  const { vitals, scrub } = drive;
  return [
    usedFraction(drive) !== null && [
      "Space",
      `${formatBytes(drive.used_bytes)} used, ${formatBytes(drive.free_bytes)} free`,
    ],
    vitals?.mean_seconds != null && [
      "Latency",
      [
        `${formatLatency(vitals.mean_seconds)} on average, p99 ${formatLatency(vitals.p99_seconds)}`,
        vitals.calls_per_second !== null &&
          h(
            "span.hint",
            `${formatCompact(vitals.calls_per_second)} reads, writes and commits per second`,
          ),
      ],
    ],
    [
      "Repair",
      isUnderRepair(drive)
        ? h("div.progress", describeRepair(drive), repairMeter(drive))
        : "Nothing is missing",
    ],
    ["Scrub", describeScrub(scrub, now)],
    ["All data verified", timeAgo(scrub.checked_ms, now)],
    ["Corruptions found", formatCount(scrub.corruptions)],
  ];
}
