// All drives and all nodes, with their figures side by side.

import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, formatLatency, formatPercent } from "../../lib/format.js";
import { driveState, nodeState } from "../../lib/health.js";
import { menu } from "../../ui/button.js";
import { badge, card, meter, usageTone } from "../../ui/layout.js";
import { table } from "../../ui/table.js";
import { driveActions } from "./drive-actions.js";
import { showDrive } from "./drive-details.js";
import { nodeActions } from "./node-actions.js";
import { fullName, usedFraction } from "./snapshot.js";

const stateBadge = ({ tone, label }) => badge(tone, label);

/** Returns the table of all drives. */
export function driveTable(snapshot) {
  const { status, drives } = snapshot;
  const open = (drive) =>
    h("button.text-button", { onclick: () => showDrive(drive, snapshot) }, drive.name);
  const columns = [
    { title: "Drive", cell: open },
    { title: "Node", cell: (drive) => drive.node_name },
    { title: "State", cell: (drive) => stateBadge(driveState(drive, status.nodes)) },
    { title: "Used", cell: usage },
    { title: "Latency", numeric: true, cell: (drive) => formatLatency(drive.vitals?.mean_seconds) },
    { title: "To repair", numeric: true, cell: (drive) => formatCount(drive.missing_shards) },
    { title: "Disk errors", numeric: true, cell: (drive) => countErrors(drive.disk_errors) },
    {
      title: "Actions",
      actions: true,
      cell: (drive) => menu(`Actions for ${fullName(drive)}`, driveActions(drive, status)),
    },
  ];
  return card({}, table({ label: "Drives", columns, rows: drives, key: (drive) => drive.drive }));
}

/** Returns the table of all nodes. */
export function nodeTable({ status }) {
  const columns = [
    {
      title: "Node",
      cell: (node) => [h("strong", node.name), node.is_asked && h("span.muted", " (this node)")],
    },
    {
      title: "State",
      cell: (node) => [stateBadge(nodeState(node)), node.reason && h("span.hint", node.reason)],
    },
    status.nodes.some((node) => node.zone) && { title: "Zone", cell: (node) => node.zone || "–" },
    { title: "Address", cell: (node) => h("span.mono", node.address || "–") },
    {
      title: "Version",
      cell: (node) => [node.version, h("span.hint", describeUpgrade(node, status))],
    },
    {
      title: "Connected over",
      cell: (node) =>
        [...new Set(Object.values(node.connected_over))].join(", ").toUpperCase() || "–",
    },
    {
      title: "Drives",
      numeric: true,
      cell: (node) => formatCount(node.is_up ? node.drives : null),
    },
    {
      title: "Clock offset",
      numeric: true,
      cell: (node) =>
        node.clock_ahead_ms === null ? "–" : `${formatCount(node.clock_ahead_ms)} ms`,
    },
    {
      title: "Actions",
      actions: true,
      cell: (node) => menu(`Actions for node ${node.name}`, nodeActions(node)),
    },
  ];
  return card({}, table({ label: "Nodes", columns, rows: status.nodes, key: (node) => node.node }));
}

function describeUpgrade(node, status) {
  return node.supported_level > status.feature_level ? "The upgrade is not finished" : "";
}

function countErrors(errors) {
  return formatCount(errors && errors.read + errors.write + errors.checksum);
}

function usage(drive) {
  const used = usedFraction(drive);
  if (used === null) return "–";
  const text = `${formatPercent(used)} of ${formatBytes(drive.total_bytes)}`;
  return h("div.usage", meter(used, { label: "Used space", tone: usageTone(used) }), text);
}
