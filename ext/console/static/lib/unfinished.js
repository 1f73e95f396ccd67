// Guards a long action that this tab carries out step by step, and that a reload would stop halfway.

import { caller } from "./session.js";

const ITEM = "storectl-unfinished";
let isGuarding = false;

addEventListener("beforeunload", (event) => isGuarding && event.preventDefault());

/**
 * Makes the browser ask before it leaves the console, until `endUnfinished` is called. If the user
 * reloads nevertheless, `takeUnfinished` returns the `notice`.
 */
export function beginUnfinished(notice) {
  isGuarding = true;
  withStorage((storage) => storage.setItem(ITEM, JSON.stringify({ name: caller().name, notice })));
}

/** Notes that the action is complete, or that the user has been told where it has stopped. */
export function endUnfinished() {
  isGuarding = false;
  withStorage((storage) => storage.removeItem(ITEM));
}

/** Returns, once, the notice of an action of the caller that a reload has stopped, or null. */
export function takeUnfinished() {
  if (isGuarding) return null;
  const stored = withStorage((storage) => JSON.parse(storage.getItem(ITEM)));
  endUnfinished();
  return stored?.name === caller().name ? stored.notice : null;
}

// A browser may be set to refuse all storage.
function withStorage(use) {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}
