// Modal dialogs. The browser traps the focus in them, and closes them on Escape.

import { fill, h, uniqueId } from "../lib/dom.js";
import { button, whileBusy } from "./button.js";
import { formValues } from "./form.js";
import { errorBanner } from "./states.js";
import { toastError } from "./toast.js";

/**
 * Opens a dialog. `kind` is "wide", or "drawer" for a panel at the side. `subject` names in full what
 * the dialog changes, if the title does not.
 *
 * Returns its `element`, a function `close`, a promise `closed`, and a `signal` that aborts when it
 * closes. Leaving the page closes it, too.
 */
export function openDialog({ title, subject, body, footer, kind, onsubmit }) {
  const [titleId, lifetime] = [uniqueId(), new AbortController()];
  const close = () => element.close();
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
      h("div.dialog-body", subject && h("p.dialog-subject", subject), body),
      footer && h("div.dialog-footer", footer),
      button("Close", {
        icon: "close",
        iconOnly: true,
        kind: "quiet dialog-close",
        onclick: close,
      }),
    ),
  );
  const closed = new Promise((resolve) => {
    element.onclose = () => {
      lifetime.abort();
      element.remove();
      resolve();
    };
  });
  document.body.append(element);
  element.showModal();
  return { element, close, closed, signal: lifetime.signal };
}

/**
 * Opens a form, and calls `action(values, signal, current)` when it is submitted. An error is shown in
 * the dialog, which then stays open, and `onFailure` is called. `submit` labels the button, and `danger`
 * colours it. A form that disables the button gives its own `submitButton` as `submit`. With `freezes`,
 * the inputs cannot be changed while the action runs.
 *
 * A form that changes something which exists must give its Shown as `shown`. The action then runs only
 * if that is confirmed, and gets its state as `current`.
 *
 * Resolves to the result of the action, or true if it has none, or undefined if the user cancels.
 * Closing the dialog aborts `signal`. An action that goes on is awaited, and its outcome still counts.
 */
export function formDialog({ body, submit, danger, freezes, shown, action, onFailure, ...frame }) {
  const problem = h("div", { role: "alert" });
  const confirm = submit instanceof Element ? submit : submitButton(submit, { danger });
  const attempts = [];
  let result;
  const run = async (form) => {
    fill(problem);
    const values = formValues(form);
    const frozen = freezes ? form.querySelectorAll("input:enabled") : [];
    for (const input of frozen) input.disabled = true;
    try {
      const current = await shown?.confirm();
      result = (await action?.(values, dialog.signal, current)) ?? true;
    } finally {
      for (const input of frozen) input.disabled = false;
    }
    dialog.close();
  };
  const showError = (error) => {
    onFailure?.();
    if (!dialog.element.open) return toastError(error);
    fill(problem, errorBanner(error, confirm.form)).scrollIntoView({ block: "nearest" });
  };
  const dialog = openDialog({
    ...frame,
    body: [body, problem],
    footer: [button("Cancel", { onclick: () => dialog.close() }), confirm],
    onsubmit: (form) => attempts.push(whileBusy(confirm, () => run(form), showError)),
  });
  return dialog.closed.then(() => Promise.all(attempts)).then(() => result);
}

/** Returns the button that submits a `formDialog`. */
export function submitButton(label, { danger } = {}) {
  return button(label, { type: "submit", kind: danger ? "primary danger" : "primary" });
}

/** Asks before an action that destroys something. The options are those of `formDialog`. */
export function confirmDialog({ body, ...options }) {
  return formDialog({
    danger: true,
    body: typeof body === "string" ? h("p", body) : body,
    ...options,
  });
}

/** Shows a message. Resolves to whether the user has pressed the button with the label `offer`. */
export async function messageDialog({ offer, ...frame }) {
  let isAccepted = false;
  const accept = () => {
    isAccepted = true;
    dialog.close();
  };
  const footer = [
    offer && button(offer, { onclick: accept }),
    button("Done", { kind: "primary", onclick: () => dialog.close() }),
  ];
  const dialog = openDialog({ ...frame, footer });
  await dialog.closed;
  return isAccepted;
}

/** Closes all dialogs, as if the user had cancelled them. */
export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog[open]")) dialog.close();
}
