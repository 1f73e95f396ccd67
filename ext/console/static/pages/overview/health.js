// The top of the overview: the verdict, the warnings, and the main figures.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { capacity, driveState, hasFailed, pendingWork, verdict } from "../../lib/health.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";
import { button } from "../../ui/button.js";
import { icon } from "../../ui/icons.js";
import { card, meter, stat, usageTone } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { message } from "../../ui/text.js";

const USAGE_SECONDS = 15;

/** Returns the verdict and the figures, which update themselves until `signal` aborts. */
export function healthSummary(signal) {
  const figures = (status) => [
    toleranceFigure(status),
    membersFigure(status),
    capacityFigure(status),
    snapshotsFigure(status),
  ];
  const loadUsage = () => api.get("/buckets/usage", {}, { signal }).catch(() => null);
  // The usage needs a quorum, so the verdict must not wait for it.
  const stored =
    may("admin:ListBucketUsage") &&
    live(signal, loadUsage, storedFigure, { seconds: USAGE_SECONDS });
  return h(
    "div.health",
    live(signal, loadStatus, (status) => [verdictCard(status), figures(status)]),
    stored,
  );
}

function verdictCard(status) {
  const { tone, label, sentence } = verdict(status);
  const light = (drive) => h(`i.${driveState(drive, status.nodes).tone}`);
  const lights = (node) =>
    h(
      "span",
      status.drives.filter((drive) => drive.node === node.node && drive.set !== null).map(light),
    );
  return h(
    `section.verdict.${tone}`,
    { "aria-label": "Verdict" },
    h(
      "div.verdict-main",
      h("div.verdict-text", h("p.verdict-label", icon(tone), label), h("h2", sentence)),
      h(
        "div.verdict-aside",
        h("div.drive-lights", { "aria-hidden": true }, status.nodes.map(lights)),
        button("Show the drives", {
          href: "#/nodes",
          kind: tone === "ok" || tone === "info" ? "" : "primary",
        }),
      ),
    ),
    status.warnings.length > 0 &&
      h(
        "ul.verdict-notes",
        status.warnings.map((text) => h("li", message(text))),
      ),
  );
}

function capacityFigure(status) {
  const space = capacity(status);
  if (!space) return figure("Free for objects", "–", "Unknown until more drives answer");
  return card(
    {},
    stat(
      "Free for objects",
      formatBytes(space.free),
      meter(space.free / space.total, { label: "Free space", tone: usageTone(space.used) }),
      h("p.hint", `of ${formatBytes(space.total)} after parity`),
    ),
  );
}

function toleranceFigure(status) {
  const { tolerates, nodes: members, code, has_parity: hasParity } = status;
  const { drives, disks, nodes, zones } = tolerates;
  if (drives === null)
    return figure("Can still lose", "–", `Unknown, waiting for ${pendingWork(status)}`);
  if (drives < 0)
    return figure("Can still lose", toned("danger", "Nothing"), "Requests fail already");
  if (!hasParity) return figure("Can still lose", "No drive", "Parity needs more drives");
  if (drives === 0)
    return figure(
      "Can still lose",
      toned("warning", "Nothing"),
      "Requests may fail after the next loss",
    );
  const domain = members.some((member) => member.machine) ? "machine" : "node";
  const ofZones =
    zones === null ? "" : ` · ${zones > 0 ? plural(zones, "zone") : "no zone"} may fail`;
  if (disks === 0) {
    const directories = plural(drives, "directory", "directories");
    const survived = nodes > 0 ? `${directories} or ${plural(nodes, domain)}` : directories;
    return figure("Can still lose", survived, `But not a disk that they share${ofZones}`);
  }
  const orNodes = nodes > 0 && [" ", h("span.muted.nowrap", `or ${plural(nodes, domain)}`)];
  const limit = nodes > 0 ? "" : members.length > 1 ? `, but no whole ${domain}` : ", on one node";
  return figure(
    "Can still lose",
    [plural(disks, disks < drives ? "disk" : "drive"), orNodes],
    `Erasure code ${code}${limit}${ofZones}`,
  );
}

function membersFigure({ nodes, drives }) {
  const placed = drives.filter((drive) => drive.set !== null);
  const working = placed.filter((drive) => !hasFailed(drive)).length;
  const count = [
    working < placed.length ? toned("danger", working) : working,
    h("span.muted", ` of ${placed.length}`),
  ];
  const up = nodes.filter((node) => node.is_up).length;
  return figure("Drives in service", count, `${up} of ${plural(nodes.length, "node")} up`);
}

function snapshotsFigure({ snapshots }) {
  if (!snapshots?.count && !snapshots?.kept_bytes) return null;
  const detail = `${plural(snapshots.count, "snapshot")} of ${plural(snapshots.buckets, "bucket")}`;
  return figure("Only in snapshots", formatBytes(snapshots.kept_bytes), detail);
}

function storedFigure(buckets) {
  if (!buckets) return figure("Stored", "–", "Not known at the moment");
  const sum = (name) => buckets.reduce((total, bucket) => total + bucket[name], 0);
  const detail = `${plural(sum("objects"), "object")} in ${plural(buckets.length, "bucket")}`;
  return figure("Stored", formatBytes(sum("bytes")), detail);
}

function figure(label, value, detail) {
  return card({}, stat(label, value, h("p.hint", detail)));
}

function toned(tone, text) {
  return h(`span.toned.${tone}`, text);
}
