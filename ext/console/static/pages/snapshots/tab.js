// The snapshots of a bucket, with their space and their schedule.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatExactTime, formatTime, plural } from "../../lib/format.js";
import { href, navigate, refresh } from "../../lib/router.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";
import { button, menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { field } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, banner, card, stat } from "../../ui/layout.js";
import { emptyState, errorState, live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { message } from "../../ui/text.js";
import { openRewind } from "../rewind/goal.js";
import { openUndo } from "../rewind/run.js";
import { readSnapshots, shownSnapshot } from "./listing.js";
import { scheduleCard } from "./schedule.js";

const FEATURE_LEVEL = 5;
const POLL_SECONDS = 10;

/** Returns the content of the tab. */
export async function snapshotsTab(bucket, signal) {
  if (!may("admin:ListSnapshots")) return denial(bucket);
  if (await needsUpgrade()) {
    const text = `Snapshots need feature level ${FEATURE_LEVEL}. Install this version on all nodes, and run \`storectl cluster upgrade\`.`;
    return banner("info", h("p", message(text)));
  }
  return live(signal, () => readSnapshots(bucket, signal), draw, { seconds: POLL_SECONDS });
}

function denial(bucket) {
  const text =
    "Listing snapshots needs a policy that allows `admin:ListSnapshots`. Ask an administrator to restore what you need.";
  const state = errorState(new ApiError(403, text));
  state.append(takeButton(bucket) || "");
  return card({}, state);
}

// A caller who may not see the status learns the same when taking a snapshot.
async function needsUpgrade() {
  const status = may("admin:GetClusterStatus") && (await loadStatus().catch(() => null));
  return Boolean(status) && status.feature_level < FEATURE_LEVEL;
}

function draw(listed) {
  const description = "Each is one moment of the bucket, which no S3 request can change or remove.";
  return [
    h("div.columns", spaceCard(listed), scheduleCard(listed)),
    card(
      { title: "Snapshots", description, actions: takeButton(listed.bucket) },
      snapshotTable(listed.snapshots),
    ),
  ];
}

function spaceCard({ snapshots, kept_bytes: bytes, is_freeing_space: isFreeing }) {
  const detail = `of deleted and replaced objects, in ${plural(snapshots.length, "snapshot")}`;
  return card(
    { title: "Space", description: "It does not count towards quotas." },
    stat(
      "Only in snapshots",
      formatBytes(bytes),
      h("p.muted.small", detail),
      isFreeing && h("p.muted.small", "The space of removed snapshots is being freed."),
    ),
  );
}

function snapshotTable(snapshots) {
  const link = ({ name, readable_as: readable }) =>
    h(
      "a.entry.is-directory",
      { href: href(`/objects/${readable}`) },
      icon("history"),
      h("span", name),
    );
  const hasUndo = snapshots.some((one) => one.can_undo_rewind);
  return table({
    label: "Snapshots",
    rows: snapshots.toReversed(),
    key: (snapshot) => snapshot.readable_as,
    empty: emptyState({
      icon: "history",
      title: "This bucket has no snapshots",
      text: "Taking one is instant, and copies nothing.",
    }),
    columns: [
      { title: "Name", wide: true, cell: link },
      { title: "Kind", cell: kindOf },
      { title: "Taken", numeric: true, cell: ({ created_ms: time }) => formatExactTime(time) },
      { title: "Actions", actions: true, cell: (snapshot) => actions(snapshot, hasUndo) },
    ],
  });
}

function kindOf({ kind, expires_ms: end, can_undo_rewind: canUndo }) {
  const labels = { manual: "Manual", scheduled: "Scheduled", temporary: "Temporary" };
  return [
    badge("neutral", canUndo ? "Before a rewind" : labels[kind]),
    end && h("span.muted.small.nowrap", ` until ${formatTime(end)}`),
  ];
}

function actions(snapshot, hasUndo) {
  const { bucket, name } = snapshot;
  const rewindItem = (label, open) =>
    may("admin:RewindBucket") && { label, icon: "history", onclick: () => open().then(refresh) };
  const undo = () =>
    openUndo({ goal: { bucket }, undo_snapshot: name, undo_ms: snapshot.created_ms });
  const rewind = async () => {
    await shownSnapshot(snapshot).confirm();
    await openRewind(bucket, "", name);
  };
  const browse = () => navigate(`/objects/${snapshot.readable_as}`);
  return menu(`Actions for ${name}`, [
    { label: "Browse", icon: "directory", onclick: browse },
    snapshot.can_undo_rewind && rewindItem("Undo the rewind", undo),
    rewindItem("Rewind the bucket to it", rewind),
    may("admin:RemoveSnapshot") && {
      label: "Remove",
      icon: "trash",
      kind: "danger",
      onclick: () => remove(snapshot, hasUndo),
    },
  ]);
}

function takeButton(bucket) {
  const options = { icon: "plus", kind: "primary", onclick: () => take(bucket) };
  return may("admin:CreateSnapshot") && button("Take a snapshot", options);
}

function take(bucket) {
  const hint =
    "Up to 64 letters, digits and the characters . _ : -. Without a name, it is named by the time.";
  return editDialog({
    title: "Take a snapshot",
    subject: `Bucket ${bucket}`,
    body: [
      h("p", "What is deleted or replaced afterwards takes space until the snapshot is removed."),
      field("Name (optional)", { name: "name", maxlength: 64, hint }),
    ],
    submit: "Take snapshot",
    done: "The snapshot is taken.",
    action: ({ name }) => api.post("/snapshot/create", { bucket, name: name.trim() }),
  });
}

function remove(snapshot, hasUndo) {
  const { bucket, name } = snapshot;
  const consequences = [
    `What the bucket had on ${formatExactTime(snapshot.created_ms)} is deleted for good, unless the bucket or another snapshot still has it.`,
    snapshot.can_undo_rewind && "The rewind that has taken it can then no longer be undone.",
    !snapshot.can_undo_rewind && hasUndo && "A rewind to it can then no longer be undone.",
  ];
  return removeDialog({
    title: `Remove the snapshot ${name}?`,
    subject: `Bucket ${bucket}`,
    text: consequences.filter(Boolean).join(" "),
    submit: "Remove",
    done: "The snapshot is removed. Its space returns in the background.",
    shown: shownSnapshot(snapshot),
    action: () => api.post("/snapshot/remove", { bucket, name }),
  });
}
