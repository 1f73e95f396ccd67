// The settings of a bucket: versioning, quota, deduplication, encryption and Object Lock, and its deletion.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { children, textOf, xml } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { shownRow } from "../../lib/shown.js";
import { button } from "../../ui/button.js";
import { editDialog } from "../../ui/edit.js";
import { checkbox, field, select } from "../../ui/form.js";
import { badge, banner, card } from "../../ui/layout.js";
import { describeQuota, editQuota, quotaMeter } from "../../ui/quota.js";
import { accessLogCard } from "./access-log.js";
import {
  encryptionDocument,
  openSetting,
  settingCard,
  versioningDocument,
} from "./configuration.js";
import { deleteBucket } from "./existence.js";
import { websiteCard } from "./website.js";

/** Returns the content of the tab. */
export async function settingsTab(bucket, signal) {
  const cards = await Promise.all([
    settingCard("Versioning", "Keeps what is overwritten or deleted.", () =>
      versioning(bucket, signal),
    ),
    settingCard("Encryption", "Applies to new objects.", () => encryption(bucket, signal)),
    settingCard("Object Lock", "Protects versions from deletion.", () =>
      objectLock(bucket, signal),
    ),
    may("admin:ListAllBuckets") &&
      settingCard("Quota", "Limits the size of the bucket.", () => quota(bucket, signal)),
    websiteCard(bucket, signal),
    accessLogCard(bucket, signal),
    may("admin:ListAllBuckets") &&
      settingCard("Deduplication", "Stores equal data once.", () => dedup(bucket, signal)),
  ]);
  const remove = button("Delete bucket", {
    icon: "trash",
    kind: "danger",
    onclick: () => deleteBucket(bucket),
  });
  return [
    h("div.columns", cards),
    card({ title: "Delete this bucket", description: "This cannot be undone.", actions: remove }),
  ];
}

function state(tone, label, text) {
  return h("p", badge(tone, label), " ", text);
}

function changeButton(what, onclick) {
  return button("Change", { "aria-label": `Change ${what}`, onclick });
}

async function versioning(bucket, signal) {
  const stored = await openSetting(bucket, "versioning", signal);
  const status = textOf(stored.root, "Status");
  const isOn = status === "Enabled";
  const text = isOn
    ? "Existing versions are kept, but new writes will replace each other."
    : "Every version takes space until it is deleted. A lifecycle rule can expire old ones. Versioning can be suspended later, but not removed.";
  const onclick = () =>
    editDialog({
      ...stored.dialog,
      title: isOn ? "Suspend versioning?" : "Turn on versioning?",
      body: h("p", text),
      submit: isOn ? "Suspend" : "Turn on",
      action: () => stored.write(versioningDocument(isOn ? "Suspended" : "Enabled")),
    });
  const content = {
    Enabled: state("ok", "On", "Every write adds a version."),
    Suspended: state("warning", "Suspended", "Older versions are kept, but no new ones."),
  };
  return {
    content:
      content[status] ??
      state(
        "neutral",
        "Off",
        "Overwritten and deleted objects are lost, unless a snapshot has them.",
      ),
    actions: button(isOn ? "Suspend" : "Turn on", {
      "aria-label": `${isOn ? "Suspend" : "Turn on"} versioning`,
      onclick,
    }),
  };
}

async function encryption(bucket, signal) {
  const stored = await openSetting(bucket, "encryption", signal);
  const [rule] = children(stored.root, "Rule");
  const read = (name) => textOf(rule, "ApplyServerSideEncryptionByDefault", name);
  const [algorithm, keyName] = [read("SSEAlgorithm"), read("KMSMasterKeyID")];
  const content = {
    AES256: state("ok", "On", "With a key that the cluster manages (SSE-S3)."),
    "aws:kms": state("ok", "On", `With the key ${keyName ?? "of the cluster"} (SSE-KMS).`),
  };
  return {
    content:
      content[algorithm] ??
      state("neutral", "Off", "Objects are encrypted only if the client asks for it."),
    actions: changeButton("the encryption", () => editEncryption(stored, rule, algorithm, keyName)),
  };
}

async function editEncryption(stored, rule, algorithm, keyName) {
  const keys = may("admin:ListEncryptionKeys") ? await api.get("/encryption-keys") : [];
  const names = keys.filter((key) => !key.disabled).map((key) => key.encryption_key);
  const hint = `For SSE-KMS. ${names.length ? `These keys exist: ${names.join(", ")}.` : "An administrator creates keys under Access > Encryption."}`;
  const choice = (value, label) =>
    checkbox(label, {
      type: "radio",
      name: "algorithm",
      value,
      checked: value === (algorithm ?? ""),
    });
  return editDialog({
    ...stored.dialog,
    title: "Default encryption",
    body: [
      h("p", "Existing objects stay as they are."),
      choice("", "None"),
      choice("AES256", "With a key that the cluster manages (SSE-S3)"),
      choice("aws:kms", "With a named key (SSE-KMS)"),
      field("Name of the key", { name: "keyName", value: keyName, hint }),
    ],
    action: (values) => {
      const document = encryptionDocument({
        algorithm: values.algorithm || null,
        keyName: (values.algorithm === "aws:kms" && values.keyName) || null,
        kept: children(rule, "BlockedEncryptionTypes", values.algorithm && "BucketKeyEnabled"),
      });
      return stored.write(document);
    },
  });
}

async function objectLock(bucket, signal) {
  const stored = await openSetting(bucket, "object-lock", signal);
  const { root } = stored;
  const read = (name) => textOf(root, "Rule", "DefaultRetention", name);
  const [mode, unit] = [read("Mode"), read("Years") ? "Years" : "Days"];
  const length = plural(Number(read(unit)), unit.toLowerCase().slice(0, -1));
  const text = mode
    ? `New versions are locked for ${length} in ${mode.toLowerCase()} mode.`
    : "Clients can lock versions. There is no default retention.";
  const edit = () =>
    editObjectLock(stored, { isOn: Boolean(root), mode, unit, length: read(unit) });
  return {
    content: root ? state("ok", "On", text) : state("neutral", "Off", "Versions cannot be locked."),
    actions: changeButton("Object Lock", edit),
  };
}

function editObjectLock(stored, { isOn, mode, unit, length }) {
  const choice = (value, label, hint) =>
    checkbox(label, { type: "radio", name: "mode", value, hint, checked: value === (mode ?? "") });
  return editDialog({
    ...stored.dialog,
    title: "Object Lock",
    body: [
      !isOn &&
        banner(
          "warning",
          h("p", "Object Lock needs versioning, and can never be turned off again."),
        ),
      choice("", "No default retention", "Only versions that a client locks are protected."),
      choice(
        "GOVERNANCE",
        "Governance mode",
        "Users with a special permission can still delete a locked version.",
      ),
      choice(
        "COMPLIANCE",
        "Compliance mode",
        "Nobody can delete a locked version, not even the root user.",
      ),
      h(
        "div.field-pair",
        field("Retention of new versions", {
          name: "length",
          type: "number",
          min: 1,
          value: length ?? 30,
        }),
        select("Unit", { name: "unit", options: ["Days", "Years"], value: unit }),
      ),
    ],
    submit: isOn ? "Save" : "Turn on",
    action: (values) => {
      const retention =
        values.mode &&
        xml("DefaultRetention", xml("Mode", values.mode), xml(values.unit, values.length));
      const rule = xml("Rule", retention || null);
      return stored.write(
        xml("ObjectLockConfiguration", xml("ObjectLockEnabled", "Enabled"), rule),
      );
    },
  });
}

async function dedup(bucket, signal) {
  const [row] = await api.get("/buckets", { bucket }, { signal });
  const isOn = row.dedup;
  const verb = isOn ? "Turn off" : "Turn on";
  const onclick = () =>
    editDialog({
      title: `${verb} deduplication?`,
      subject: `Bucket ${bucket}`,
      shown: shownRow("bucket", row),
      body: h("p", "This applies to new, unencrypted objects. Existing ones stay as they are."),
      submit: verb,
      action: () => api.post("/bucket/dedup", { bucket, enabled: !isOn }),
    });
  return {
    content: isOn
      ? state("ok", "On", "Equal objects and copies share their data.")
      : state("neutral", "Off", "Every new object has its own data."),
    actions:
      may("admin:SetBucketDedup") &&
      button(verb, { "aria-label": `${verb} deduplication`, onclick }),
  };
}

async function quota(bucket, signal) {
  const [usage] = await api.get("/buckets", { bucket }, { signal });
  return {
    content: [h("p", describeQuota(usage)), quotaMeter(usage)],
    actions:
      may("admin:SetBucketQuota") && changeButton("the quota", () => editQuota("bucket", usage)),
  };
}
