// Where the data of an object lies: the drive and the state of each of its shards.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { icon } from "../../ui/icons.js";
import { banner } from "../../ui/layout.js";

const MOST_PARTS = 8;

/** Renders the section. */
export async function shards({ bucket, key, signal }) {
  const [placement, drives] = await Promise.all([
    api.get("/object", { bucket, key }, { signal }),
    may("admin:ListDrives") ? api.get("/drives", {}, { signal }) : [],
  ]);
  const { parts, version } = placement;
  if (version.tier && !parts.length && version.copy_state !== "present") {
    const text = `The copy on the tier ${version.tier} is ${version.copy_state}.`;
    return banner("danger", h("p", text));
  }
  if (version.tier && !parts.length) {
    return banner("info", h("p", `The data of this object has moved to the tier ${version.tier}.`));
  }
  if (!parts.length) {
    const text = "This object is small, so it is stored with every copy of its metadata.";
    return banner("info", h("p", text));
  }
  const byId = new Map(drives.map((drive) => [drive.drive, drive]));
  const weakestFirst = parts.toSorted((a, b) => spareShards(a) - spareShards(b));
  return [
    verdict(weakestFirst[0]),
    weakestFirst.slice(0, MOST_PARTS).map((part) => drawPart(part, parts.length, byId)),
    parts.length > MOST_PARTS &&
      h(
        "p.hint",
        `Not shown: ${plural(parts.length - MOST_PARTS, "part")} with as many shards or more.`,
      ),
  ];
}

function dataShards(part) {
  return Number(part.code.split("+")[0]);
}

function spareShards(part) {
  return part.shards.filter(({ state }) => state === "present").length - dataShards(part);
}

function verdict(part) {
  const spare = spareShards(part);
  const absent = part.shards.filter(({ state }) => state !== "present").length;
  if (spare < 0) {
    return banner(
      "danger",
      h("p", `The object cannot be read now. It needs ${plural(-spare, "more shard")}.`),
    );
  }
  const state = absent
    ? `${plural(absent, "shard is", "shards are")} unavailable.`
    : "All shards are present.";
  const margin = spare
    ? `The object can lose ${plural(spare, absent ? "more drive" : "drive")} and stay readable.`
    : "The object is readable, but not if another of its drives fails.";
  return banner(absent ? "warning" : "ok", h("p", h("strong", state), " ", margin));
}

function drawPart(part, count, drives) {
  const title = count > 1 ? `Part ${formatCount(part.number)}` : "Data";
  const shard = ({ parity, drive: id, state }) => {
    const [drive, isPresent] = [drives.get(id), state === "present"];
    return h(
      "li",
      { class: isPresent ? "ok" : "danger", title: `${drive?.path ?? id}: ${state}` },
      h("p", icon(isPresent ? "ok" : "danger"), h("strong", parity ? "Parity" : "Data")),
      drive && h("p.small", drive.node_name),
      h("p.small.mono", id.slice(0, 8)),
      !isPresent && h("p.small.toned", state === "missing" ? "Missing" : "No answer"),
    );
  };
  return h(
    "section.shard-part",
    h(
      "h3",
      title,
      h("span.muted", ` · ${formatBytes(part.size)} · code ${part.code}`),
    ),
    h("ol.shards", part.shards.map(shard)),
  );
}
