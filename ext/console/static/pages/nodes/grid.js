// The drives, as tiles that are grouped by node and coloured by state.

import { h } from "../../lib/dom.js";
import { formatLatency, formatPercent, plural } from "../../lib/format.js";
import { driveState, hasFailed, nodeState } from "../../lib/health.js";
import { menu } from "../../ui/button.js";
import { icon } from "../../ui/icons.js";
import { badge, card, meter, usageTone } from "../../ui/layout.js";
import { repairMeter } from "./background.js";
import { showDrive } from "./drive-details.js";
import { nodeActions } from "./node-actions.js";
import { isUnderRepair, usedFraction } from "./snapshot.js";

// The headings of the drives that have no position.
const OTHER_CARDS = {
  coming: { title: "Joining drives", description: "They are receiving their share of the data." },
  leaving: { title: "Leaving drives", description: "Other drives are taking over their data." },
  failed: { title: "Drives out of service", description: "The store no longer counts on them." },
  unused: { title: "Unused drives", description: "They hold no objects." },
};

/** Returns a card for the drives in use, and one for each kind of the others. */
export function driveMap(snapshot) {
  const unplaced = snapshot.drives.filter((drive) => drive.set === null);
  const byKind = Map.groupBy(unplaced, kindOf);
  const others = Object.entries(OTHER_CARDS)
    .filter(([kind]) => byKind.has(kind))
    .map(([kind, heading]) => card(heading, nodeGroups(byKind.get(kind), snapshot)));
  return h("div.stack", storeCard(snapshot), others);
}

function kindOf(drive) {
  if (["coming", "leaving"].includes(drive.state)) return drive.state;
  return hasFailed(drive) ? "failed" : "unused";
}

function storeCard(snapshot) {
  const { code, sets, tolerates, has_quorum: hasQuorum } = snapshot.status;
  const drives = snapshot.drives.filter((drive) => drive.set !== null);
  return card(
    {
      title: "Drives in use",
      description: `Erasure code ${code} · ${plural(drives.length, "drive")}`,
      actions: toleranceBadge({ ...sets[0], tolerates }, hasQuorum),
    },
    nodeGroups(drives, snapshot),
  );
}

function toleranceBadge({ code, can_write: canWrite, is_full: isFull, tolerates }, hasQuorum) {
  if (tolerates.read_drives === -1) return badge("danger", "Unavailable");
  if (!hasQuorum) return badge("danger", "No quorum");
  if (!canWrite) return badge("danger", isFull ? "Out of space" : "Read-only");
  if (tolerates.drives === null) return badge("info", "Catching up");
  if (tolerates.drives <= 0) return badge("warning", "Cannot lose another drive");
  if (tolerates.disks === 0) {
    const directories = plural(tolerates.drives, "directory", "directories");
    return badge("warning", `Can lose ${directories}, but no disk`);
  }
  if (tolerates.disks < tolerates.drives)
    return badge("warning", `Can lose ${plural(tolerates.disks, "disk")}`);
  const tone = tolerates.drives < Number(code.split("+")[1]) ? "warning" : "ok";
  return badge(tone, `Can lose ${plural(tolerates.drives, "drive")}`);
}

function nodeGroups(drives, snapshot) {
  const { nodes } = snapshot.status;
  const groups = nodes.map((node) => [node, drives.filter((drive) => drive.node === node.node)]);
  const group = ([node, own]) =>
    h(
      "div.node-group",
      { "data-key": node.node },
      nodeHeading(node),
      h(
        "div.drive-tiles",
        own.map((drive) => driveTile(drive, snapshot)),
      ),
    );
  return h("div.node-groups", groups.filter(([, own]) => own.length).map(group));
}

function nodeHeading(node) {
  const { tone, label } = nodeState(node);
  return h(
    "div.node-heading",
    icon("nodes"),
    h("h3", node.name),
    node.zone !== "" && h("span.muted", `zone ${node.zone}`),
    tone !== "ok" && badge(tone, label),
    menu(`Actions for node ${node.name}`, nodeActions(node)),
  );
}

function driveTile(drive, snapshot) {
  const { tone, label } = driveState(drive, snapshot.status.nodes);
  const used = usedFraction(drive);
  const usage = used !== null && meter(used, { label: "Used space", tone: usageTone(used, tone) });
  return h(
    `button.drive-tile.${tone}`,
    {
      type: "button",
      "data-key": drive.drive,
      title: `${drive.path} of node ${drive.node_name}`,
      onclick: () => showDrive(drive, snapshot),
    },
    h("span.drive-name", drive.name),
    h(
      "span.drive-state",
      icon(tone === "neutral" ? "drive" : tone === "info" ? "refresh" : tone),
      label,
    ),
    h("span", { "aria-hidden": true }, isUnderRepair(drive) ? repairMeter(drive) : usage),
    h(
      "span.drive-figures",
      h("span", figures(drive, used)),
      h(
        "span",
        used !== null && !isUnderRepair(drive) && formatLatency(drive.vitals?.mean_seconds),
      ),
    ),
  );
}

function figures(drive, used) {
  if (isUnderRepair(drive) && drive.missing_shards)
    return `${plural(drive.missing_shards, "shard")} left`;
  if (used !== null) return `${formatPercent(used)} used`;
  return drive.errors?.length ? plural(drive.errors.length, "recent error") : "Out of service";
}
