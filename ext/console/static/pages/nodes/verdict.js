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
  scrubbing: ["info", "The scrub is running. This is what it has found so far."],
  repairing: ["info", "The scrub has ended, and the damage is being repaired."],
  intact: ["ok", "All data is intact."],
  lost: ["danger", "Data is lost."],
  incomplete: ["warning", "No loss was found, but not all data was verified."],
};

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
  const least = verdict.are_all_repaired_shown ? "" : "At least ";
  return [
    banner(
      tone,
      h("p", h("strong", text)),
      verdict.gaps.map((gap) => h("p", message(gap))),
    ),
    facts([
      ["Begun", formatTime(verdict.begun_ms)],
      ["Verified", `${formatBytes(bytes)}, with parity and metadata`],
      shards !== null && ["Shards", formatCount(shards)],
      ["Repaired keys", `${least}${formatCount(repaired.length)}`],
      ["Lost objects", formatCount(lost.length)],
    ]),
    keyTable("Lost objects", lost),
    keyTable("Repaired keys", repaired),
  ];
}

function keyTable(label, rows) {
  const cell = ({ bucket, key }) => (bucket ? keyText(`${bucket}/${key}`) : "Shared data");
  return rows.length > 0 && table({ label, rows, columns: [{ title: label, wide: true, cell }] });
}
