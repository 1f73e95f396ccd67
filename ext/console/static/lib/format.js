// Formats numbers and times for display. An unknown value is shown as a dash.

const UNKNOWN = "–";
export const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const TIME_UNITS = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
];
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const rough = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const dateAndTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const exactTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const day = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

/** Compares two names for sorting, so that "drive2" comes before "drive10". */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/** Returns a text in the form in which searches compare: without case, composed accents or outer blanks. */
export function foldText(text) {
  return text.trim().toLowerCase().normalize("NFD").replaceAll("ς", "σ");
}

/** Formats a size in binary units, such as "1.5 GiB". */
export function formatBytes(bytes) {
  if (bytes == null) return UNKNOWN;
  let [value, unit] = [bytes, 0];
  for (; Math.abs(value) >= 1024; unit++) value /= 1024;
  return `${(unit && Math.abs(value) < 100 ? short : whole).format(value)} ${BYTE_UNITS[unit]}`;
}

/** Formats a whole number, such as "12,345". */
export function formatCount(count) {
  return count == null ? UNKNOWN : whole.format(count);
}

/** Formats a number with three significant digits, such as "12.3K" or "0.25". */
export function formatCompact(number) {
  return number == null ? UNKNOWN : compact.format(Math.round(number * 100) / 100);
}

/** Formats a fraction as a percentage. Only 1 is shown as "100%". */
export function formatPercent(fraction) {
  return fraction == null ? UNKNOWN : `${Math.floor(fraction * 100 + 1e-9)}%`;
}

/** Formats a short duration in seconds, such as "4.2 ms". */
export function formatLatency(seconds) {
  if (seconds == null) return UNKNOWN;
  const [value, unit] = seconds < 1 ? [seconds * 1000, "ms"] : [seconds, "s"];
  return `${(value < 10 ? rough : whole).format(value)} ${unit}`;
}

/** Formats a long duration in seconds roughly, such as "3 hours". */
export function formatDuration(seconds) {
  if (seconds == null) return UNKNOWN;
  const [unit, length] = TIME_UNITS.find(([, size]) => seconds >= 1.5 * size) ?? ["second", 1];
  return plural(Math.max(1, Math.round(seconds / length)), unit);
}

/** Formats a time, in milliseconds since the epoch or as a Date, in the browser's time zone. */
export function formatTime(time) {
  return time == null ? UNKNOWN : dateAndTime.format(time);
}

/** Like `formatTime`, but with seconds. */
export function formatExactTime(time) {
  return time == null ? UNKNOWN : exactTime.format(time);
}

/** Formats a date without its year, such as "26 Dec". */
export function formatDay(time) {
  return time == null ? UNKNOWN : day.format(time);
}

/** Formats the time of day with seconds, such as "14:03:59". */
export function formatClock(time) {
  return time == null ? UNKNOWN : clock.format(time);
}

/** Formats a past time relative to `now`, such as "5 minutes ago". */
export function formatAgo(time, now = Date.now()) {
  if (time == null) return UNKNOWN;
  return now - time < 5000 ? "just now" : `${formatDuration((now - time) / 1000)} ago`;
}

/** Returns a count with its noun, such as "1 drive" or "2 drives". */
export function plural(count, noun, nouns = `${noun}s`) {
  return `${formatCount(count)} ${count === 1 ? noun : nouns}`;
}

/** Turns a message of the server, which may be a clause in lower case, into a sentence. */
export function sentence(text) {
  const capitalized = text.replace(
    /^[a-z]+(?=[ ,])/,
    (word) => word[0].toUpperCase() + word.slice(1),
  );
  return /[.?!]$|^$/.test(text) ? capitalized : `${capitalized}.`;
}
