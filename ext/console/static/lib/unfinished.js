// Guards a long action that this tab carries out step by step, and that a reload would stop halfway.

import { loadFromTab, storeInTab } from "./storage.js";

const ITEM = "storectl-unfinished";
let isGuarding = false;

addEventListener("beforeunload", (event) => isGuarding && event.preventDefault());

/**
 * Makes the browser ask before it leaves the console, until `endUnfinished` is called. If the user
 * reloads nevertheless, `takeUnfinished` returns the `notice`.
 */
export function beginUnfinished(notice) {
  isGuarding = true;
  storeInTab(ITEM, notice);
}

/** Notes that the action is complete, or that the user has been told where it has stopped. */
export function endUnfinished() {
  isGuarding = false;
  storeInTab(ITEM, null);
}

/** Returns, once, the notice of an action of the caller that a reload has stopped, or null. */
export function takeUnfinished() {
  if (isGuarding) return null;
  const notice = loadFromTab(ITEM);
  endUnfinished();
  return notice;
}
