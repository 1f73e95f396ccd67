// The growth of the stored data over days.

import { api } from "../../lib/api.js";
import { formatBytes, formatDuration } from "../../lib/format.js";
import { h } from "../../lib/dom.js";
import { loadStatus } from "../../lib/status.js";
import { timeChart } from "../../ui/chart.js";
import { card } from "../../ui/layout.js";
import { emptyState, live } from "../../ui/states.js";

const POLL_SECONDS = 60;
const TREND_DAYS = 30;
const DAY_MS = 86_400_000;

/** Returns the card with the size of the store, or of one bucket, on each of the last 90 days. */
export function growthCard(signal, bucket) {
  const load = () =>
    Promise.all([
      api.get("/growth", { days: 90, bucket }, { signal }),
      !bucket && loadStatus().then(({ forecast }) => forecast),
    ]);
  return card(
    { title: "Growth", kind: "growth" },
    live(signal, load, drawGrowth, { seconds: POLL_SECONDS }),
  );
}

function drawGrowth([points, forecast]) {
  if (points.length < 2) {
    const text = "The size is recorded once a day. The chart begins on the second day.";
    return emptyState({ icon: "clock", title: "No history yet", text });
  }
  const series = [{ label: "Stored", tone: "info", value: (point) => point.bytes }];
  return [
    h("p.muted", describeTrend(points.slice(-TREND_DAYS), forecast?.days_until_full)),
    timeChart({ label: "Growth", points, series, format: formatBytes, binary: true, least: 1024 }),
  ];
}

function describeTrend(points, daysLeft) {
  const [first, last] = [points[0], points.at(-1)];
  const days = Math.max(1, (last.time_ms - first.time_ms) / DAY_MS);
  const perDay = (last.bytes - first.bytes) / days;
  const trend = `${formatBytes(Math.abs(perDay))} ${perDay < 0 ? "less" : "more"} each day`;
  if (daysLeft == null || daysLeft > 1000) return `${trend}.`;
  return `${trend}. At their present rate, the drives are full in ${formatDuration(daysLeft * 86_400)}.`;
}
