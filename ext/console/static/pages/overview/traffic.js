// The charts of requests, throughput, latency and errors.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatCompact, formatLatency } from "../../lib/format.js";
import { pollNow } from "../../lib/poll.js";
import { rememberQuery } from "../../lib/router.js";
import { legend, timeChart } from "../../ui/chart.js";
import { segmented } from "../../ui/form.js";
import { card } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { silentNodesNote } from "../../ui/text.js";

const PERIODS = { "5m": 300, "1h": 3600, "24h": 86_400 };
const series = (label, tone, field) => ({ label, tone, value: (point) => point[field] });
const CHARTS = [
  {
    label: "Requests per second",
    format: formatCompact,
    series: [series("All", "info", "requests_per_second")],
  },
  {
    label: "Throughput",
    format: (bytes) => `${formatBytes(bytes)}/s`,
    binary: true,
    least: 1024,
    series: [
      series("In", "info", "received_bytes_per_second"),
      series("Out", "second", "sent_bytes_per_second"),
    ],
  },
  {
    label: "Latency",
    format: formatLatency,
    least: 0.01,
    series: [series("Median", "info", "p50_seconds"), series("p99", "second", "p99_seconds")],
  },
  {
    label: "Errors per second",
    format: formatCompact,
    series: [
      series("Server", "danger", "server_errors_per_second"),
      series("Client", "warning", "client_errors_per_second"),
    ],
  },
];

/** Returns the card with the charts of S3 traffic. `query.period` chooses how far they go back. */
export function trafficCard(signal, query) {
  let period = Object.hasOwn(PERIODS, query.period) ? query.period : "5m";
  const choice = segmented("Period", {
    options: [
      ["5m", "5 minutes"],
      ["1h", "Hour"],
      ["24h", "Day"],
    ],
    value: period,
    onchange(chosen) {
      period = chosen;
      rememberQuery({ period });
      pollNow();
    },
  });
  async function load() {
    const seconds = PERIODS[period];
    return { seconds, ...(await api.get("/traffic", { seconds }, { signal })) };
  }
  return card({ title: "Traffic", actions: choice }, live(signal, load, drawTraffic));
}

function drawTraffic(report) {
  const range = { from: report.now_ms - report.seconds * 1000, to: report.now_ms };
  const panel = (chart) =>
    h(
      "div.stack",
      h("div.row.spread", h("h3", chart.label), legend(chart.series, report.current, chart.format)),
      timeChart({ ...chart, ...range, points: report.history }),
    );
  return [h("div.traffic", CHARTS.map(panel)), silentNodesNote(report.unreachable)];
}
