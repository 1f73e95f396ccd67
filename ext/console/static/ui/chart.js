// A line chart over time. Pointing at it, or the arrow keys, show the values at one time.

import { fill, h, svg } from "../lib/dom.js";
import { formatClock, formatDay } from "../lib/format.js";

const [WIDTH, HEIGHT] = [1000, 100]; // of the drawing, which is stretched to fit
const DAY_MS = 86_400_000;
const cursor = h("div.chart-cursor", { popover: "manual", role: "status" });

/**
 * Returns a chart of `points`, each of which has a `time_ms`, the oldest first.
 *
 * Each of `series` has a `label`, a function `value(point)` that may return null for a gap, and a
 * `tone`: "info", "second", "warning" or "danger". `format` turns a value into text, and `binary`
 * puts the grid at powers of two. `from` and `to` are the ends of the time axis, by default those of
 * the points. `least` is the lowest value for the top of the scale.
 */
export function timeChart({ label, points, series, format, binary, least = 1, ...range }) {
  const { from = points[0]?.time_ms ?? 0, to = points.at(-1)?.time_ms ?? 0 } = range;
  const shown = points.filter((point) => point.time_ms >= from);
  const top = roundUp(Math.max(least, ...series.flatMap((one) => shown.map(one.value))), binary);
  const formatTime = to - from > 1.5 * DAY_MS ? formatDay : formatClock;
  const place = (point) => (to > from ? Math.min(1, (point.time_ms - from) / (to - from)) : 1);
  const chart = { points: shown, series, format, formatTime, place };
  const line = (one) => drawSeries(one, shown, place, top);
  return h(
    "div.chart",
    h(
      "div.chart-scale",
      { "aria-hidden": true },
      [top, top / 2, 0].map((value) => h("span", format(value))),
    ),
    h(
      "div.chart-plot",
      { role: "img", "aria-label": describe(label, chart), tabindex: 0, ...cursorHandlers(chart) },
      svg(
        "svg",
        { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" },
        series.toReversed().map(line),
      ),
    ),
    h(
      "div.chart-times",
      { "aria-hidden": true },
      [from, to].map((time) => h("span", formatTime(time))),
    ),
  );
}

/** Returns the names of `series` with their colours, and with their values at `point` if given. */
export function legend(series, point, format) {
  const entry = ({ label, tone, value }) =>
    h(`span.legend-entry.${tone}`, label, point && h("strong", format(value(point))));
  return h("div.legend", series.map(entry));
}

function roundUp(value, binary) {
  if (binary) return 2 ** Math.ceil(Math.log2(value));
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * [1, 2, 4, 6, 8, 10].find((step) => step * magnitude >= value);
}

function drawSeries({ value, tone }, points, place, top) {
  const runs = [[]];
  for (const point of points) {
    if (value(point) == null) runs.push([]);
    else runs.at(-1).push([place(point) * WIDTH, (1 - value(point) / top) * HEIGHT]);
  }
  const drawn = runs.filter((run) => run.length);
  const line = (run) => `M${run.join("L")}h0`; // "h0" makes a single point visible as a dot
  const area = (run) => `${line(run)}V${HEIGHT}H${run[0][0]}z`;
  const isFlat = !points.some(value); // no errors should not look like a red line
  return svg(
    `g.${isFlat ? "neutral" : tone}`,
    svg("path.chart-area", { d: drawn.map(area).join("") }),
    svg("path.chart-line", { d: drawn.map(line).join("") }),
  );
}

function describe(label, { points, series, format }) {
  const summary = ({ label: name, value }) => {
    const values = points.map(value).filter((one) => one != null);
    if (!values.length) return `${name}: no data`;
    return `${name}: last ${format(values.at(-1))}, highest ${format(Math.max(...values))}`;
  };
  return [label, ...series.map(summary)].join(". ");
}

function cursorHandlers(chart) {
  const { points, place } = chart;
  const hide = () => cursor.remove();
  function onpointermove({ currentTarget: plot, clientX }) {
    const box = plot.getBoundingClientRect();
    const distances = points.map((point) =>
      Math.abs(box.left + place(point) * box.width - clientX),
    );
    showCursor(plot, chart, distances.indexOf(Math.min(...distances)));
  }
  function onkeydown({ currentTarget: plot, key }) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
    const index = cursor.isConnected ? Number(cursor.dataset.index) + step : points.length - 1;
    if (step) showCursor(plot, chart, Math.min(points.length - 1, Math.max(0, index)));
  }
  return points.length ? { onpointermove, onkeydown, onpointerleave: hide, onblur: hide } : {};
}

// The cursor is outside the chart, so that it survives the chart's updates.
function showCursor(plot, { points, series, format, formatTime, place }, index) {
  const [point, box] = [points[index], plot.getBoundingClientRect()];
  const values = h("div", h("p.muted", formatTime(point.time_ms)), legend(series, point, format));
  (plot.closest("dialog, main") ?? document.body).append(fill(cursor, values));
  cursor.dataset.index = index;
  cursor.classList.toggle("flipped", place(point) > 0.5);
  cursor.style.cssText = `left: ${box.left + place(point) * box.width}px; top: ${box.top}px; height: ${box.height}px`;
  cursor.showPopover();
}
