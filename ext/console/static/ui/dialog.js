// Modal dialogs. The browser traps the focus in them, and closes them on Escape.

import { fill, h, uniqueId } from "../lib/dom.js";
import { button, whileBusy } from "./button.js";
import { formValues } from "./form.js";
import { errorBanner } from "./states.js";

/**
 * Opens a dialog. `kind` is "wide", or "drawer" for a panel at the side.
 *
 * Returns its `element`, a function `close(result)`, a promise `closed` of that result, and a
 * `signal` that aborts when it closes. Leaving the page closes it, too.
 */
export function openDialog({ title, body, footer, kind, onsubmit }) {
  const [titleId, lifetime] = [uniqueId(), new AbortController()];
  let result;
  const close = (value) => {
    result = value;
    element.close();
  };
  const submit = (event) => {
    event.preventDefault();
    onsubmit(event.currentTarget);
  };
  const element = h(
    "dialog.dialog",
    { class: kind, "aria-labelledby": titleId },
    h(
      onsubmit ? "form.dialog-frame" : "div.dialog-frame",
      { onsubmit: onsubmit && submit },
      h("h2.dialog-title", { id: titleId }, title),
      h("div.dialog-body", body),
      footer && h("div.dialog-footer", footer),
      button("Close", {
        icon: "close",
        iconOnly: true,
        kind: "quiet dialog-close",
        onclick: () => close(),
      }),
    ),
  );
  const closed = new Promise((resolve) => {
    element.onclose = () => {
      lifetime.abort();
      element.remove();
      resolve(result);
    };
  });
  document.body.append(element);
  element.showModal();
  return { element, close, closed, signal: lifetime.signal };
}

/**
 * Opens a form, and calls `action(values)` when it is submitted. An error is shown in the dialog,
 * which then stays open. `submit` labels the button, and `danger` colours it.
 *
 * Resolves to the result of the action, or true if it has none, or undefined if the user cancels.
 */
export function formDialog({ title, body, submit, danger, kind, action }) {
  const problem = h("div", { role: "alert" });
  const confirm = button(submit, { type: "submit", kind: danger ? "primary danger" : "primary" });
  const run = async (form) => {
    fill(problem);
    dialog.close((await action?.(formValues(form))) ?? true);
  };
  const showError = (error) =>
    fill(problem, errorBanner(error)).scrollIntoView({ block: "nearest" });
  const dialog = openDialog({
    title,
    kind,
    body: [body, problem],
    footer: [button("Cancel", { onclick: () => dialog.close() }), confirm],
    onsubmit: (form) => whileBusy(confirm, () => run(form), showError),
  });
  return dialog.closed;
}

/** Asks before an action that destroys something. The options are those of `formDialog`. */
export function confirmDialog({ body, ...options }) {
  return formDialog({
    danger: true,
    body: typeof body === "string" ? h("p", body) : body,
    ...options,
  });
}

/** Closes all dialogs, as if the user had cancelled them. */
export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog[open]")) dialog.close();
}
