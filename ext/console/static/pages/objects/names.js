// Shows object keys as what they are. A key may contain characters that are invisible, or that
// reverse the text around them, so that "gnp.exe" reads as "exe.png".

import { h } from "../../lib/dom.js";

// Joiners are left alone, because ordinary Persian words and emoji contain them.
const HIDDEN = /((?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|^ +| +$)/gu;
const MOST_NAMED = 5;

/** Returns an element with a key or a part of one, in which hidden characters are spelled out. */
export function keyText(text) {
  if (text === "") return h("span.key-escape", "empty name");
  const show = (part, index) => (index % 2 ? h("span.key-escape", spell(part)) : part);
  return h("bdi.key", { dir: "ltr" }, text.split(HIDDEN).map(show));
}

/** Like `keyText`, but returns a string, for labels and messages. */
export function keyLabel(text) {
  return text.replace(HIDDEN, (part) => `[${spell(part)}]`) || "empty name";
}

/** Returns the last segment of a key, or of a prefix that ends with a slash. */
export function baseName(key) {
  return key.replace(/\/$/, "").split("/").at(-1);
}

/** Returns a list that names the first of some entries of a listing, and counts the others. */
export function entryList(entries) {
  const name = ({ key, isDirectory }) =>
    h("li", keyText(baseName(key)), isDirectory && h("span.muted", " and everything in it"));
  const unnamed = entries.length - MOST_NAMED;
  return h(
    "ul.entry-list",
    entries.slice(0, MOST_NAMED).map(name),
    unnamed > 0 && h("li.muted", `and ${unnamed} more`),
  );
}

function spell(part) {
  if (part[0] === " ") return "␣".repeat(part.length);
  return `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;
}
