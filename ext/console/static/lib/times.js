// Reads the times that users type or paste, and writes times that can be read back exactly.

import { formatExactTime, formatTime } from "./format.js";

const ISO =
  /^(\d{4})-(\d\d?)-(\d\d?)(?:(?:T|,? +)(\d\d?)(:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d:\d\d)?)?$/i;
const UTC_IN_TEXT = /\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g;
const MINUTE_MS = 60_000;

/**
 * Returns the milliseconds since the epoch, or null. The text is in the order of ISO 8601, or as the
 * console shows times. Without an offset, it is in the browser's time zone.
 */
export function parseTime(text) {
  return parseIso(text.trim()) ?? parseShown(text);
}

/** Formats a time in the browser's time zone without loss, as in "2026-03-01 14:30:05.123+01:00". */
export function formatPreciseTime(time) {
  const offset = -new Date(time).getTimezoneOffset();
  const local = new Date(time + offset * MINUTE_MS).toISOString().slice(0, -1).replace("T", " ");
  const distance = new Date(Math.abs(offset) * MINUTE_MS).toISOString().slice(11, 16);
  return `${local}${offset < 0 ? "-" : "+"}${distance}`;
}

/** Returns a message of the server with its times in the browser's time zone. */
export function withLocalTimes(text) {
  return text.replace(UTC_IN_TEXT, (time) => formatExactTime(Date.parse(time)));
}

function parseIso(text) {
  const [, year, month, day, hour = "0", rest = ":00", zone = ""] = ISO.exec(text) ?? [];
  if (!year) return null;
  const padded = (digits) => digits.padStart(2, "0");
  const date = `${year}-${padded(month)}-${padded(day)}`;
  const time = Date.parse(`${date}T${padded(hour)}${rest}${zone.toUpperCase()}`);
  // Browsers turn the 30th of February into a day of March.
  return !Number.isNaN(time) && new Date(date).toISOString().startsWith(date) ? time : null;
}

// The spelling depends on the browser's language, and no browser can parse all that it formats. So
// this formats each time that the numbers of the text could mean, and compares the results.
function parseShown(text) {
  const essence = (spelling) => spelling.toLowerCase().replace(/[\s,]|(?<!\d)0(?=\d)/g, "");
  const numbers = (text.match(/\d+/g) ?? []).map(Number);
  const year = numbers.find((number) => number >= 1970 && number <= 9999);
  const [, hour, minute, second = 0] = /(\d+)[:.](\d\d)(?:[:.](\d\d))?\D*$/.exec(text) ?? [];
  if (!year || !hour) return null;
  for (let dayOfYear = 1; dayOfYear <= 366; dayOfYear++) {
    for (const hourOfDay of [hour % 12, (hour % 12) + 12]) {
      const time = new Date(year, 0, dayOfYear, hourOfDay, minute, second).getTime();
      const spellings = [formatTime(time), formatExactTime(time)];
      if (spellings.map(essence).includes(essence(text))) return time;
    }
  }
  return null;
}
