// Buttons, and menus of actions.

import { h } from "../lib/dom.js";
import { icon } from "./icons.js";
import { toast, toastError } from "./toast.js";

/**
 * Returns a button, or with `href` a link that looks like one.
 *
 * `kind` is any of "primary", "danger", "quiet" and "small", separated by spaces. With `iconOnly`,
 * the label becomes the tooltip. While an asynchronous `onclick` runs, the button is busy, and its
 * error is shown as a toast. Other options become attributes.
 */
export function button(label, { icon: name, kind = "", iconOnly, onclick, ...attributes } = {}) {
  return h(
    attributes.href ? "a.button" : "button.button",
    {
      type: attributes.href ? null : "button",
      class: iconOnly ? `${kind} icon-only` : kind,
      ...(iconOnly && { "aria-label": label, title: label }),
      onclick: onclick && ((event) => whileBusy(event.currentTarget, () => onclick(event))),
      ...attributes,
    },
    name && icon(name),
    !iconOnly && label,
  );
}

/** Runs an action, unless the button is busy with one already. An error goes to `onError`. */
export async function whileBusy(element, action, onError = toastError) {
  if (element.ariaBusy === "true") return;
  element.ariaBusy = "true";
  try {
    await action();
  } catch (error) {
    onError(error);
  } finally {
    element.ariaBusy = null;
  }
}

/** Returns a button that copies a text to the clipboard. */
export function copyButton(text, { label = "Copy", ...options } = {}) {
  async function copy() {
    // Browsers offer the clipboard only on HTTPS and on localhost.
    if (!navigator.clipboard) return toast("Select the text and copy it by hand.", "info");
    await navigator.clipboard.writeText(text);
    toast("Copied to the clipboard.");
  }
  return button(label, { icon: "copy", onclick: copy, ...options });
}

/**
 * Returns a button that opens a menu, or null if there are no items.
 *
 * An item has a `label`, an `onclick`, and optionally an `icon` and the `kind` "danger". Items that
 * are false are left out. The options are those of `button`; the default is an icon of three dots.
 */
export function menu(
  label,
  items,
  options = { icon: "more", iconOnly: true, kind: "quiet small" },
) {
  const present = items.filter(Boolean);
  if (!present.length) return null;
  const opener = button(label, { ...options, "aria-haspopup": "menu", "aria-expanded": false });
  return h(
    "span.menu-anchor",
    { onclick: (event) => openMenu(event.currentTarget.firstChild, label, present) },
    opener,
  );
}

function openMenu(opener, label, items) {
  if (opener.ariaExpanded === "true" || opener.ariaBusy === "true") return;
  const choose = (item) => {
    list.hidePopover();
    opener.focus();
    whileBusy(opener, item.onclick);
  };
  const entries = items.map((item) =>
    h(
      "button.menu-item",
      { role: "menuitem", class: item.kind, tabindex: -1, onclick: () => choose(item) },
      item.icon && icon(item.icon),
      item.label,
    ),
  );
  const list = h("div.menu", { role: "menu", popover: "auto", "aria-label": label }, entries);
  list.onkeydown = (event) => moveInMenu(event, list, entries);
  list.ontoggle = ({ newState }) => {
    if (newState !== "closed") return;
    opener.ariaExpanded = "false";
    list.remove();
  };
  (opener.closest("dialog, main, header") ?? document.body).append(list);
  opener.ariaExpanded = "true";
  list.showPopover();
  placeMenu(list, opener.getBoundingClientRect());
  entries[0].focus();
}

function placeMenu(list, anchor) {
  const { offsetWidth: width, offsetHeight: height } = list;
  const fitsBelow = anchor.bottom + height + 8 < innerHeight;
  list.style.top = `${Math.max(8, fitsBelow ? anchor.bottom + 4 : anchor.top - height - 4)}px`;
  list.style.left = `${Math.max(8, anchor.right - width)}px`;
}

function moveInMenu(event, list, entries) {
  const index = entries.indexOf(document.activeElement);
  const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
  if (event.key === "Tab") list.hidePopover();
  if (next === undefined) return;
  event.preventDefault();
  entries.at(next % entries.length).focus();
}
