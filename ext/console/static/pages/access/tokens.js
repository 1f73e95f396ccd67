// Bearer tokens for the admin API and for /metrics. The secret of one is shown only once.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field, select } from "../../ui/form.js";
import { badge, banner } from "../../ui/layout.js";
import { timeAgo } from "../../ui/text.js";
import { addButton, nameCell, nothingYet, secretField } from "./lists.js";

const DAY_SECONDS = 86_400;
const LIFETIMES = [
  [365, "After a year"],
  [90, "After 90 days"],
  [30, "After 30 days"],
  [1, "After a day"],
];

/** Loads the tab. */
export async function tokensTab(signal) {
  return {
    description: "A token lets a program use the admin API with some of its creator's permissions.",
    actions: addButton("admin:CreateToken", "Create token", createToken),
    content: filteredTable({
      label: "Admin tokens",
      rows: await api.get("/tokens", {}, { signal }),
      text: ({ label, user, id }) => `${label} ${user ?? ""} ${id}`,
      empty: nothingYet("key", "There are no tokens yet", "Prometheus needs one to read /metrics."),
      columns: [
        { title: "Label", wide: true, cell: ({ label }) => nameCell(label) },
        { title: "User", cell: ({ user }) => user ?? h("span.muted", "Root key") },
        { title: "State", cell: state },
        { title: "Expires", cell: ({ expires_ms: time }) => formatTime(time) },
        { title: "Created", numeric: true, cell: ({ created_ms: time }) => timeAgo(time) },
        { title: "Actions", actions: true, cell: actions },
      ],
    }),
  };
}

function state({ is_valid: isValid, expires_ms: expires }) {
  if (isValid) return badge("ok", "Active");
  return badge("neutral", expires < Date.now() ? "Expired" : "No longer valid");
}

function actions({ id, label }) {
  const onclick = () =>
    removeDialog({
      title: `Revoke ${label}?`,
      text: "Programs that use this token are refused within seconds.",
      submit: "Revoke",
      done: "The token is revoked.",
      action: () => api.post("/token/revoke", { id }),
    });
  return menu(`Actions for ${label}`, [
    may("admin:RevokeToken") && { label: "Revoke", icon: "trash", kind: "danger", onclick },
  ]);
}

async function createToken() {
  const created = await editDialog({
    title: "Create an admin token",
    body: [
      field("Label", { name: "label", required: true, maxlength: 64, placeholder: "prometheus" }),
      field("Allowed actions", {
        name: "allowed",
        required: true,
        value: "admin:GetMetrics",
        hint: "Separate them with spaces. A star is a wildcard, as in admin:List*.",
      }),
      select("Expires", {
        name: "days",
        options: LIFETIMES,
        hint: "It ends earlier if the store sees a change of the password or the key with which you have signed in. If it cannot see one, as with single sign-on, the token expires with this sign-in.",
      }),
    ],
    submit: "Create",
    done: "The token is created.",
    action: ({ label, allowed, days }) =>
      api.post("/token/create", {
        label,
        actions: allowed.match(/[^\s,]+/g) ?? [],
        seconds: days * DAY_SECONDS,
      }),
  });
  if (!created) return;
  const dialog = openDialog({
    title: "Save the token",
    body: [
      banner("warning", h("p", "The token is shown only this once.")),
      secretField("Token", created.token),
    ],
    footer: button("Done", { kind: "primary", onclick: () => dialog.close() }),
  });
}
