// The verdict of the latest scrub: what was verified, repaired and lost.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, formatTime } from "../../lib/format.js";
import { openDialog } from "../../ui/dialog.js";
import { banner, facts } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { message } from "../../ui/text.js";
import { keyText } from "../objects/names.js";

const OUTCOMES = {
  scrubbing: ["info", "The scrub has not ended. This is what it has found so far."],
  repairing: ["info", "The scrub has ended, and the damage is being repaired."],
  intact: ["ok", "No damage remains in what was verified."],
  lost: ["danger", "Data is lost."],
  incomplete: ["warning", "No loss was found, but not all data was verified."],
};

/** The column of a table that names the version of an unreadable object. */
export const versionColumn = { title: "Version", cell: (row) => h("span.mono", describeItem(row)) };

/** Opens a dialog that follows the verdict. */
export function showVerdict() {
  const body = h("div.stack");
  const { signal } = openDialog({ title: "Verdict of the scrub", kind: "wide", body });
  body.append(live(signal, () => api.get("/scrub/verdict", {}, { signal }), draw));
}

function draw(verdict) {
  const { repaired, verified_shards: shards, verified_bytes: bytes } = verdict;
  const [tone, text] = OUTCOMES[verdict.outcome];
  const lost = [...verdict.lost, ...verdict.lost_copies];
  return [
    banner(
      tone,
      h("p", h("strong", text)),
      verdict.gaps.map((gap) => h("p", message(gap))),
    ),
    facts([
      ["Begun", formatTime(verdict.begun_ms)],
      ["Verified", `${formatBytes(bytes)}, with parity and metadata`],
      ["Method", "Each shard and each row was compared with its checksum. No object was decoded."],
      shards !== null && ["Shards", formatCount(shards)],
      ["Repaired keys", countRepairs(verdict)],
      ["Lost versions", formatCount(lost.length)],
    ]),
    keyTable("Lost objects", lost, versionColumn),
    keyTable("Objects that are unreadable now", verdict.unreadable, versionColumn),
    keyTable("Repaired keys", repaired),
  ];
}

function countRepairs({ repaired, are_all_repaired_shown: isComplete }) {
  if (isComplete) return formatCount(repaired.length);
  if (repaired.length) return `At least ${formatCount(repaired.length)}`;
  return "Not known, because a node has restarted or does not answer";
}

function keyTable(label, rows, ...others) {
  const cell = ({ bucket, key }) => (bucket ? keyText(`${bucket}/${key}`) : "Shared data");
  const columns = [{ title: label, wide: true, cell }, ...others];
  return rows.length > 0 && table({ label, rows, columns });
}

/** Names the version of an unreadable object, or its part of an upload. */
export function describeItem({ version_id: version, upload_id: upload, part }) {
  return upload ? `part ${part} of upload ${upload}` : version || "all";
}
