// Shows the records of `GET /feed` and `GET /history`.

import { h } from "../../lib/dom.js";
import {
  formatBytes,
  formatClock,
  formatDay,
  formatLatency,
  formatTime,
  plural,
} from "../../lib/format.js";
import { copyButton } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { badge, facts } from "../../ui/layout.js";
import { keyLabel } from "../objects/names.js";

const LEVEL_TONES = { debug: "neutral", info: "neutral", warning: "warning", error: "danger" };
const EFFECTS = {
  deleted: { tone: "info", mark: "deleted" },
  "marker-removed": { tone: "ok", mark: "marker", note: "a delete marker was removed" },
  "not-found": { tone: "neutral", mark: "not found", note: "there was nothing to delete" },
};

/** Returns a list of records. Each is a button that shows all its fields. */
export function recordList(records) {
  return h("ol.records", records.map(recordItem));
}

/** Returns one item of a `recordList`. */
export function recordItem(record) {
  const { tone, mark, title, detail, cause } = summarize(record);
  const time = new Date(record.since ?? record.time); // a gap is listed where it begins
  const isToday = time.toDateString() === new Date().toDateString();
  return h(
    "li",
    { "data-key": `${record.node_name} ${record.time} ${title}` },
    h(
      "button.record",
      { type: "button", onclick: () => showRecord(record, title) },
      h(
        "time.muted",
        { datetime: record.since ?? record.time, title: formatTime(time) },
        isToday ? formatClock(time) : formatDay(time),
      ),
      h("span", badge(tone, mark)),
      h("span.record-node.muted", record.node_name),
      h("span.record-text", h("strong", title), " ", h("span.muted", detail)),
      cause && h("span.record-cause", cause),
    ),
  );
}

function summarize(record) {
  if (record.kind === "log") {
    const { level, event, fields } = record;
    return { tone: LEVEL_TONES[level], mark: level, title: event, detail: describeFields(fields) };
  }
  if (record.kind === "lost") {
    const title =
      record.records == null
        ? "A process has crashed, and may not have recorded its last requests"
        : `${plural(record.records, "record")} could not be kept`;
    const end = formatTime(new Date(record.time));
    const gap = record.since
      ? `between ${formatTime(new Date(record.since))} and ${end}`
      : `before ${end}`;
    return {
      tone: "warning",
      mark: "lost",
      title,
      cause: `Matching records may be missing ${gap}.`,
    };
  }
  if (record.kind === "deletion") {
    const { tone, mark, note } = EFFECTS[record.effect];
    const detail = [
      record.remote ? `by ${nameCaller(record)}` : "by a lifecycle rule",
      note ?? (record.version_id && "one version"),
      record.remote && record.operation,
    ];
    const title = `${record.bucket}/${keyLabel(record.key)}`;
    return { tone, mark, title, detail: detail.filter(Boolean).join(" · ") };
  }
  const tone = record.status >= 500 ? "danger" : record.status >= 400 ? "warning" : "ok";
  if (record.kind === "admin") {
    const request = describeRequest(record.request);
    return {
      tone,
      mark: record.status,
      title: record.action,
      detail: [`by ${record.caller.replace(/:$/, "")}`, request].filter(Boolean).join(" · "),
    };
  }
  const bytes = record.received_bytes + record.sent_bytes;
  const detail = [
    [record.bucket, record.key && keyLabel(record.key)].filter(Boolean).join("/"),
    record.code,
    record.claimed_key ? `claims the key ${keyLabel(record.claimed_key)}` : nameCaller(record),
    bytes && formatBytes(bytes),
    formatLatency(record.seconds),
  ];
  return {
    tone,
    mark: record.status,
    title: record.operation,
    cause: record.reason && keyLabel(record.reason),
    detail: detail.filter(Boolean).join(" · "),
  };
}

function nameCaller({ user, account }) {
  return user ?? account ?? "anonymous";
}

function describeWait({ cause, seconds, drive, node_name: node }) {
  const what = drive ? `drive ${drive.slice(0, 8)} of ${node}` : cause;
  return h("div", `${formatLatency(seconds)} for ${cause === "client" ? "the client" : what}`);
}

// The reason is what an operator looks for, so it comes first.
function describeFields({ reason, ...others }) {
  const pairs = present(others).map(([name, value]) => `${name}=${asText(value)}`);
  return [reason, pairs.join(" ")].filter(Boolean).join(" · ");
}

function describeRequest(json) {
  try {
    return describeFields(JSON.parse(json));
  } catch {
    return json; // it was cut off
  }
}

function showRecord(record, title) {
  const { fields, time, reason, waits, ...others } = record;
  const row = ([name, value]) => [
    name.replaceAll("_", " "),
    h("span.record-value.mono", asText(value)),
  ];
  openDialog({
    title,
    kind: "drawer",
    body: h(
      "div",
      { role: "group", "aria-label": "Fields", tabindex: 0 },
      facts([
        ["time", [formatTime(new Date(time)), h("span.hint.mono", time)]],
        waits?.length > 0 && ["waited", waits.map(describeWait)],
        ...present({ reason, ...others, ...fields }).map(row),
      ]),
    ), // it may scroll
    footer: copyButton(JSON.stringify(record), { label: "Copy as JSON" }),
  });
}

function present(fields) {
  return Object.entries(fields).filter(([, value]) => value != null && value !== "");
}

function asText(value) {
  return typeof value === "string" ? value : JSON.stringify(value);
}
