// What a page or a part of it shows while it has nothing else: loading, empty, and failed.

import { h, patch } from "../lib/dom.js";
import { formatClock } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { pointToInputs } from "./advice.js";
import { button } from "./button.js";
import { icon } from "./icons.js";
import { banner } from "./layout.js";
import { hiddenText, message } from "./text.js";

const ERROR_TITLES = {
  0: "This node does not answer",
  403: "You are not allowed to see this",
  404: "Not found",
  503: "The cluster cannot answer this now",
};

/** Returns a placeholder for content that is on its way. */
export function loadingState() {
  return h("div.loading", { role: "status" }, hiddenText("Loading"), h("i"), h("i"), h("i"));
}

/** Returns a note that there is nothing to show, with what to do about it. */
export function emptyState({ icon: name = "info", title, text, action, tone = "neutral" }) {
  return h(
    `div.empty.${tone}`,
    h("div.empty-icon", icon(name)),
    h("p.empty-title", title),
    text && h("p.muted", text),
    action,
  );
}

/** Returns the explanation of an error, with a button that calls `retry` if that is given. */
export function errorState(error, retry) {
  reportIfBug(error);
  const isDenied = error.status === 403;
  return emptyState({
    icon: isDenied ? "lock" : "warning",
    tone: isDenied ? "neutral" : "warning",
    title: ERROR_TITLES[error.status] ?? "Something went wrong",
    text: message(error.message),
    action: retry && !isDenied && button("Try again", { icon: "refresh", onclick: retry }),
  });
}

/** Returns the error of an action, for display next to its form. Advice refers to that `form` if it can. */
export function errorBanner(error, form) {
  reportIfBug(error);
  const text = form ? pointToInputs(error.message, form) : error.message;
  return banner("danger", h("p", message(text)));
}

/**
 * Returns an element that shows `draw(await load())`, and updates itself every few `seconds` until
 * `signal` aborts. Updates use `patch`. If one fails, the last content stays, marked as out of date.
 */
export function live(signal, load, draw, { seconds = 3 } = {}) {
  const [notice, content] = [h("div.live-notice"), h("div.stack", loadingState())];
  let loadedAt = null;
  async function update() {
    const data = await load();
    if (signal.aborted) return;
    patch(content, draw(data));
    patch(notice);
    content.classList.remove("stale");
    loadedAt = Date.now();
  }
  function showError(error) {
    if (loadedAt === null) return patch(content, errorState(error));
    reportIfBug(error);
    const age = h("strong", `This is how it was at ${formatClock(loadedAt)}. `);
    patch(notice, banner("warning", h("p", age, message(error.message))));
    content.classList.add("stale");
  }
  poll(signal, seconds, update, showError);
  return h("div.stack", notice, content);
}

// Errors of requests have a status. Any other is a mistake in the console.
function reportIfBug(error) {
  if (error.status === undefined) console.error(error);
}
