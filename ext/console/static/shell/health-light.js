// The health of the cluster in a word, which is visible on every page.

import { fill, h } from "../lib/dom.js";
import { verdict } from "../lib/health.js";
import { poll } from "../lib/poll.js";
import { loadStatus, statusEvents } from "../lib/status.js";

const POLL_SECONDS = 10;

/** Returns a link to the overview that shows the current verdict, until `signal` aborts. */
export function healthLight(signal) {
  const light = h(
    "a.health-light.neutral",
    { href: "#/overview", "aria-live": "polite" },
    "Checking",
  );
  function show({ tone, label, sentence }) {
    light.className = `health-light ${tone}`;
    light.title = sentence;
    if (light.textContent !== label) fill(light, label);
  }
  const showError = (error) =>
    show({
      tone: "danger",
      label: error.status ? "Status unknown" : "No connection",
      sentence: error.message,
    });
  statusEvents.addEventListener("status", (event) => show(verdict(event.detail)), { signal });
  statusEvents.addEventListener("failure", (event) => showError(event.detail), { signal });
  poll(signal, POLL_SECONDS, loadStatus, showError);
  return light;
}
