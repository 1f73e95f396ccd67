// Keeps values of the signed-in caller across a reload of the browser's tab.

import { caller } from "./session.js";

/** Stores a value as JSON, or removes the item if the value is null. */
export function storeInTab(item, value) {
  withStorage((storage) => {
    if (value === null) storage.removeItem(item);
    else storage.setItem(item, JSON.stringify({ name: caller().name, value }));
  });
}

/** Returns the value that the same caller has stored, or null. */
export function loadFromTab(item) {
  const stored = withStorage((storage) => JSON.parse(storage.getItem(item)));
  return stored?.name === caller().name ? stored.value : null;
}

// A browser may be set to refuse all storage.
function withStorage(use) {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}
