// Short messages that report the result of an action, and disappear by themselves.

import { h } from "../lib/dom.js";
import { icon } from "./icons.js";
import { message } from "./text.js";

const SECONDS = { ok: 5, info: 5, warning: 10, danger: 15 };
const MOST_SHOWN = 4;

/**
 * Shows a message. The tone is "ok", "info", "warning" or "danger". One that `isLasting` waits to be
 * dismissed, for a user who may be away.
 */
export function toast(text, tone = "ok", { isLasting } = {}) {
  const region = document.getElementById("toasts");
  const close = { "aria-label": "Dismiss", onclick: () => element.remove() };
  const element = h(
    `div.toast.${tone}`,
    icon(tone),
    h("p", message(text)),
    h("button.button.quiet.icon-only.small", close, icon("close")),
  );
  region.hidePopover(); // showing it again puts it above any open dialog
  region.showPopover();
  region.append(element);
  if (region.children.length > MOST_SHOWN) region.firstChild.remove();
  if (!isLasting) setTimeout(() => element.remove(), SECONDS[tone] * 1000);
}

/** Shows the error of an action, unless the action was cancelled or the session has ended. */
export function toastError(error) {
  if (error.name === "AbortError" || error.status === 401) return;
  if (error.status === undefined) console.error(error);
  toast(error.message, "danger");
}
