// The secrets of the cluster with their rotation, and the named keys that encrypt objects.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { editDialog, removeDialog, report } from "../../ui/edit.js";
import { field, select } from "../../ui/form.js";
import { badge, banner, card } from "../../ui/layout.js";
import { live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { message, timeAgo } from "../../ui/text.js";
import { addButton, listIfAllowed, nameCell } from "./lists.js";

const LABELS = { "master-key": "Master key", authority: "Certificate authority" };
const WAITING_PERIODS = [30, 14, 7].map((days) => [days, `${days} days`]);

/** Loads the tab. */
export async function encryptionTab(signal) {
  const loadSecrets = () => api.get("/cluster/secrets", {}, { signal });
  const keys = await listIfAllowed("admin:ListEncryptionKeys", "/encryption-keys", signal);
  return {
    description: "The secrets that all nodes share, and the keys that clients name for SSE-KMS.",
    actions: addButton("admin:CreateEncryptionKey", "Create key", createKey),
    content: [
      live(signal, loadSecrets, secretsSection),
      keys.length > 0 && card({ title: "Encryption keys" }, keysTable(keys)),
    ],
  };
}

function secretsSection({ secrets, rotation }) {
  return [
    rotation && rotationBanner(rotation),
    card({ title: "Secrets of the cluster" }, secretsTable(secrets, rotation)),
  ];
}

function secretsTable(rows, rotation) {
  const actions = ({ secret }) =>
    menu(`Actions for ${LABELS[secret]}`, [
      !rotation && may("admin:StartRotation") && { label: "Rotate", onclick: () => start(secret) },
    ]);
  return table({
    label: "Secrets of the cluster",
    rows,
    columns: [
      { title: "Secret", wide: true, cell: ({ secret }) => nameCell(LABELS[secret]) },
      { title: "Fingerprint", cell: (row) => h("span.mono", row.fingerprint.slice(0, 16)) },
      { title: "Kept by", cell: (row) => (row.is_on_key_server ? "Key server" : "Nodes") },
      { title: "Rotated", cell: ({ rotated_ms: time }) => (time ? timeAgo(time) : "Never") },
      { title: "Actions", actions: true, cell: actions },
    ],
  });
}

function start(secret) {
  return editDialog({
    title: `Rotate the ${LABELS[secret].toLowerCase()}?`,
    body: h("p", "The store goes on serving. You will have to make a new backup on a node."),
    submit: "Start",
    done: "The rotation has begun.",
    action: () => api.post("/cluster/rotation/start", { names: [secret] }),
  });
}

function rotationBanner({ step, description, waiting_for: awaited }) {
  const reason = (node) => node.problem || (node.is_up ? "it is working" : "it is down");
  const mayCancel = ["distribute", "backup"].includes(step) && may("admin:CancelRotation");
  const cancel = () => post("/cluster/rotation/cancel", {}, "The rotation is cancelled.");
  const finish = () =>
    removeDialog({
      title: "Drop the old master key?",
      text: "Sign-ins, admin tokens, share links and temporary credentials from before then end.",
      submit: "Drop",
      done: "The old key is being dropped.",
      action: () => api.post("/cluster/rotation/confirm", {}),
    });
  return banner(
    "warning",
    h("p", h("strong", "A rotation is in progress. "), message(description)),
    awaited.map((node) => h("p", `Waiting for node ${node.node_name}: ${reason(node)}.`)),
    mayCancel && button("Cancel the rotation", { onclick: cancel }),
    step === "confirm" && may("admin:ConfirmRotation") && button("Finish", { onclick: finish }),
  );
}

function keysTable(rows) {
  return table({
    label: "Encryption keys",
    rows,
    columns: [
      { title: "Name", wide: true, cell: ({ encryption_key: name }) => nameCell(name) },
      { title: "State", cell: state },
      { title: "Deletion", cell: ({ delete_ms: time }) => (time ? formatTime(time) : "") },
      { title: "Created", numeric: true, cell: ({ created_ms: time }) => timeAgo(time) },
      { title: "Actions", actions: true, cell: keyActions },
    ],
  });
}

function state({ disabled, delete_ms: deletion }) {
  if (deletion) return badge("warning", "Pending deletion");
  return disabled ? badge("neutral", "Disabled") : badge("ok", "Active");
}

function keyActions({ encryption_key: name, disabled, delete_ms: deletion }) {
  const item = (label, action, verb) =>
    may(`admin:${action}`) && {
      label,
      onclick: () => post(`/encryption-key/${verb}`, { name }, `The key ${name} is changed.`),
    };
  const schedule = { label: "Schedule deletion", kind: "danger", onclick: () => deleteKey(name) };
  const items = deletion
    ? [item("Cancel deletion", "CancelEncryptionKeyDeletion", "cancel-deletion")]
    : [
        item("Rotate", "RotateEncryptionKey", "rotate"),
        disabled
          ? item("Enable", "EnableEncryptionKey", "enable")
          : item("Disable", "DisableEncryptionKey", "disable"),
        may("admin:ScheduleEncryptionKeyDeletion") && schedule,
      ];
  return menu(`Actions for ${name}`, items);
}

async function post(path, request, done) {
  await api.post(path, request);
  report(done);
}

function createKey() {
  return editDialog({
    title: "Create an encryption key",
    body: field("Name", { name: "name", required: true, maxlength: 64 }),
    submit: "Create",
    done: "The key is created.",
    action: ({ name }) => api.post("/encryption-key/create", { name }),
  });
}

function deleteKey(name) {
  return editDialog({
    title: `Delete ${name}?`,
    danger: true,
    body: [
      h("p", "The key is disabled now. Once it is deleted, its objects can never be read again."),
      select("Waiting period", { name: "days", options: WAITING_PERIODS }),
    ],
    submit: "Schedule",
    done: "The deletion is scheduled.",
    action: ({ days }) =>
      api.post("/encryption-key/schedule-deletion", { name, days: Number(days) }),
  });
}
