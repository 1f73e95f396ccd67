// Who may use a bucket: its policy, the blocking of public access, its ACL, and CORS.

import { h } from "../../lib/dom.js";
import { textOf, xml } from "../../lib/s3.js";
import { button } from "../../ui/button.js";
import { editDialog, removeDialog, report } from "../../ui/edit.js";
import { badge, card } from "../../ui/layout.js";
import { policyEditor, policyText } from "../access/policy-editor.js";
import { BUCKET_TEMPLATES } from "../access/policy-templates.js";
import { openSetting, publicGrants, settingCard } from "./configuration.js";
import { corsCard } from "./cors.js";

const EFFECTS = {
  BlockPublicAcls: "New public ACLs are refused.",
  IgnorePublicAcls: "Public ACLs have no effect.",
  BlockPublicPolicy: "A new public policy is refused.",
  RestrictPublicBuckets: "A public policy has no effect.",
};
const USUAL =
  "A policy can still make objects public. With the extension for MinIO's clients, every new bucket begins like this.";
const BLOCKS = Object.keys(EFFECTS);

/** Returns the content of the tab. */
export function permissionsTab(bucket, signal) {
  return Promise.all([
    settingCard(
      "Bucket policy",
      "Allows or denies requests, in addition to the policies of users.",
      () => policy(bucket, signal),
    ),
    aclCard(bucket, signal),
    settingCard(
      "Block public access",
      "Overrides any policy or ACL that would make the bucket or its objects public.",
      () => block(bucket, signal),
    ),
    corsCard(bucket, signal),
  ]);
}

async function policy(bucket, signal) {
  const stored = await openSetting(bucket, "policy", signal, "The policy has changed");
  const document = stored.text;
  function edit() {
    const editor = policyEditor({ document, bucket, templates: BUCKET_TEMPLATES });
    return editDialog({
      shown: stored.dialog.shown,
      title: `Policy of ${bucket}`,
      kind: "wide",
      body: editor,
      action(values) {
        editor.requireEdit();
        return stored.write(values.document);
      },
    });
  }
  const remove = () =>
    removeDialog({
      ...stored.dialog,
      title: "Delete the bucket policy?",
      text: "What it allows and what it denies both end at once.",
      action: () => stored.write(null),
    });
  if (!document) {
    return {
      content: h(
        "p.muted",
        "There is no bucket policy, so the policies of users and any ACLs decide.",
      ),
      actions: button("Add a policy", { icon: "plus", onclick: edit }),
    };
  }
  return {
    content: policyText(document),
    actions: [
      button("Edit the policy", { icon: "edit", onclick: edit }),
      button("Delete the policy", {
        icon: "trash",
        iconOnly: true,
        kind: "danger",
        onclick: remove,
      }),
    ],
  };
}

// ACLs are a legacy of S3, so they appear only if they are a reason for concern.
async function aclCard(bucket, signal) {
  const stored = await openSetting(bucket, "acl", signal, "The ACL has changed").catch(() => null);
  const grants = publicGrants(stored?.root);
  if (!grants.length) return null;
  const onclick = () =>
    removeDialog({
      ...stored.dialog,
      title: "Make the ACL private?",
      text: "This removes all grants of the bucket's ACL, including those to other accounts.",
      submit: "Make private",
      action: () => stored.write("", { "x-amz-acl": "private" }),
    });
  return card(
    { title: "Access control list", actions: button("Make private", { onclick }) },
    h("p", badge("warning", "Public"), ` The ACL grants ${grants.join(", ")} to everyone.`),
  );
}

async function block(bucket, signal) {
  const stored = await openSetting(bucket, "publicAccessBlock", signal);
  const active = BLOCKS.filter((name) => textOf(stored.root, name) === "true");
  // This turns on all blocks, so it cannot undo one that it has not shown.
  async function turnOn() {
    await stored.write(
      xml(
        "PublicAccessBlockConfiguration",
        BLOCKS.map((name) => xml(name, true)),
      ),
    );
    report("Public access is blocked.");
  }
  const turnOff = () =>
    removeDialog({
      ...stored.dialog,
      title: "Stop blocking public access?",
      text: "Any public policy or ACL of this bucket and its objects takes effect at once.",
      submit: "Stop blocking",
      action: () => stored.write(null),
    });
  const isComplete = active.length === BLOCKS.length;
  const isUsual = active.join() === "IgnorePublicAcls";
  const partly = active.length
    ? [badge("info", "Partly"), active.map((name) => ` ${EFFECTS[name]}`), isUsual && ` ${USUAL}`]
    : [badge("neutral", "Off"), " A policy or an ACL can make objects public."];
  return {
    content: h(
      "p",
      isComplete
        ? [badge("ok", "On"), " A policy can still admit unsigned requests from named networks."]
        : partly,
    ),
    actions: [
      !isComplete && button("Block public access", { icon: "lock", onclick: turnOn }),
      active.length > 0 && button("Stop blocking", { onclick: turnOff }),
    ],
  };
}
