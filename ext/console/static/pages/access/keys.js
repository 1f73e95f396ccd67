// Access keys. The secret of one is shown only once, when it is created or rotated.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { shownRow } from "../../lib/shown.js";
import { button, copyButton, menu } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field, select } from "../../ui/form.js";
import { badge, banner } from "../../ui/layout.js";
import { timeAgo } from "../../ui/text.js";
import { addButton, listIfAllowed, nothingYet, secretField, switchItem } from "./lists.js";
import { policyText } from "./policy-editor.js";

const DAY_MS = 86_400_000;
const LIFETIMES = [
  ["", "Never"],
  [1, "After a day"],
  [30, "After 30 days"],
  [90, "After 90 days"],
  [365, "After a year"],
];

/** Loads the tab. */
export async function keysTab(signal) {
  async function create() {
    const users = (await listIfAllowed("admin:ListUsers", "/users")).map(({ user }) => user);
    const user = { name: "user", required: true };
    return createKey(
      "/key/create",
      {},
      { inputs: users.length ? select("User", { ...user, options: users }) : field("User", user) },
    );
  }
  return {
    description: "An access key lets an S3 client act with the permissions of its user.",
    actions: addButton("admin:CreateAccessKey", "Create access key", create),
    content: keyTable(await api.get("/keys", {}, { signal }), { showsUsers: true, actions }),
  };
}

/** Returns the table of keys. `actions(key)` returns the items of a key's menu. */
export function keyTable(keys, { showsUsers, actions: itemsOf }) {
  const policyItem = ({ access_key: key, policy }) =>
    policy && {
      label: "Show its policy",
      icon: "policy",
      onclick: () => openDialog({ title: key, body: policyText(policy) }),
    };
  return filteredTable({
    label: "Access keys",
    rows: keys,
    text: ({ access_key: key, user }) => `${key} ${user}`,
    empty: nothingYet(
      "key",
      "There are no access keys yet",
      "S3 clients such as the AWS CLI and rclone need one.",
    ),
    columns: [
      { title: "Access key", cell: ({ access_key: key }) => h("strong.mono", key) },
      showsUsers && { title: "User", cell: ({ user }) => user },
      { title: "State", cell: state },
      {
        title: "Expires",
        cell: ({ expires_ms: time }) => (time ? formatTime(time) : h("span.muted", "Never")),
      },
      { title: "Created", numeric: true, cell: ({ created_ms: time }) => timeAgo(time) },
      {
        title: "Actions",
        actions: true,
        cell: (key) => menu(`Actions for ${key.access_key}`, [policyItem(key), ...itemsOf(key)]),
      },
    ],
  });
}

/**
 * Asks for a lifetime and any further `inputs`, creates a key at `path`, and shows its secret. `shown`
 * is the Shown of its user.
 */
export async function createKey(path, request, { inputs, shown } = {}) {
  const pair = await editDialog({
    shown,
    title: request.user ? `Create an access key for ${request.user}` : "Create an access key",
    body: [inputs, select("Expires", { name: "days", options: LIFETIMES })],
    submit: "Create",
    done: "The access key is created.",
    action: ({ days, ...values }) =>
      api.post(path, {
        ...request,
        ...values,
        expires_ms: days ? Date.now() + days * DAY_MS : null,
      }),
  });
  if (pair) await showKeyPair(pair);
}

/** Shows a new secret, and resolves when the user has closed the dialog. */
export function showKeyPair({ access_key: key, secret_key: secret }) {
  const exports = `export AWS_ACCESS_KEY_ID=${key}\nexport AWS_SECRET_ACCESS_KEY=${secret}\n`;
  const dialog = openDialog({
    title: "Save the secret key",
    body: [
      banner("warning", h("p", "The secret key is shown only this once.")),
      secretField("Access key", key),
      secretField("Secret key", secret),
    ],
    footer: [
      copyButton(exports, { label: "Copy for a shell" }),
      button("Done", { kind: "primary", onclick: () => dialog.close() }),
    ],
  });
  return dialog.closed;
}

/** Returns the menu item that deletes a key with the operation at `path`. `shown` is optional. */
export function removeKeyItem(path, key, shown) {
  const onclick = () =>
    removeDialog({
      title: `Delete ${key}?`,
      text: "Clients that use this access key are refused within seconds.",
      done: "The access key is deleted.",
      shown,
      action: () => api.post(path, { key }),
    });
  return { label: "Delete", icon: "trash", kind: "danger", onclick };
}

function state(key) {
  if (key.needs_rotation) return badge("danger", "Needs a new secret");
  if (key.is_expired) return badge("neutral", "Expired");
  if (key.disabled) return badge("warning", "Disabled");
  if (key.is_user_disabled) return badge("warning", "Its user is disabled");
  return badge("ok", key.policy ? "Active, with its own policy" : "Active");
}

function actions(row) {
  const key = row.access_key;
  const shown = shownRow("key", row);
  async function rotate() {
    const pair = await removeDialog({
      title: `Give ${key} a new secret?`,
      text: "Clients that use the old secret are refused within seconds.",
      submit: "Rotate",
      shown,
      action: () => api.post("/key/rotate", { key }),
    });
    if (pair) await showKeyPair(pair);
  }
  return [
    may("admin:RotateAccessKey") && {
      label: "Rotate the secret",
      icon: "refresh",
      onclick: rotate,
    },
    switchItem("key", key, row),
    may("admin:RemoveAccessKey") && removeKeyItem("/key/remove", key, shown),
  ];
}
