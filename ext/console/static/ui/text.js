// Small pieces of formatted text.

import { h } from "../lib/dom.js";
import { formatAgo, formatTime, sentence } from "../lib/format.js";

/** Returns a message of the server as a sentence, with the commands in backticks set as code. */
export function message(text) {
  const parts = sentence(text).split(/`([^`]+)`/);
  return parts.map((part, index) => (index % 2 ? h("code", part) : part));
}

/** Returns a time relative to `now`, with the exact time as its tooltip. */
export function timeAgo(time, now = Date.now()) {
  if (time == null) return formatAgo(time);
  const attributes = { datetime: new Date(time).toISOString(), title: formatTime(time) };
  return h("time", attributes, formatAgo(time, now));
}

/** Returns text that only screen readers present. */
export function hiddenText(text) {
  return h("span.visually-hidden", text);
}

/** Returns a note that the named nodes are missing from a report, or null if there are none. */
export function silentNodesNote(names) {
  if (!names.length) return null;
  const which = names.length > 1 ? "which do" : "which does";
  return h("p.small.toned.warning", `This leaves out ${names.join(", ")}, ${which} not answer.`);
}
