// Inline policies, each of which is part of one "user", "group" or "role".

import { api } from "../../lib/api.js";
import { may } from "../../lib/session.js";
import { Shown, unlessMissing } from "../../lib/shown.js";
import { openDialog } from "../../ui/dialog.js";
import { editDialog } from "../../ui/edit.js";
import { checkbox } from "../../ui/form.js";
import { nameList } from "./lists.js";
import { concernsCaller, ownRightsWarning } from "./own-rights.js";
import { policyEditor, policyText } from "./policy-editor.js";
import { USER_TEMPLATES } from "./policy-templates.js";

/** Returns the names of the attached and the inline policies of a holder. */
export function policiesCell({ policies, inline_policies: inline }) {
  return nameList([...policies, ...inline.map((name) => `${name} (inline)`)]);
}

/** Returns a menu item for each inline policy of a holder. */
export function inlinePolicyItems(kind, holder) {
  if (!may("admin:GetInlinePolicy")) return [];
  return holder.inline_policies.map((policy) => ({
    label: `Inline policy ${policy}`,
    icon: "policy",
    onclick: () => open({ kind, name: holder[kind], policy }, concernsCaller(holder)),
  }));
}

async function open(subject, isOwn) {
  const { document } = await api.get("/inline-policy", subject);
  const title = `Inline policy ${subject.policy} of ${subject.name}`;
  if (!may("admin:SetInlinePolicy")) return openDialog({ title, body: policyText(document) });
  const removal = may("admin:RemoveInlinePolicy") && checkbox("Delete this policy instead", {});
  const read = () => unlessMissing(api.get("/inline-policy", subject));
  const shown = new Shown("The policy has changed", { document }, read, (one) => one.document);
  const editor = policyEditor({ document, templates: USER_TEMPLATES });
  function action(values) {
    if (removal && removal.querySelector("input").checked) {
      return api.post("/inline-policy/remove", subject);
    }
    editor.requireEdit();
    shown.expect(values);
    return api.post("/inline-policy/set", { ...subject, document: values.document });
  }
  return editDialog({
    title,
    kind: "wide",
    body: [isOwn && ownRightsWarning(), editor, removal],
    shown,
    action,
  });
}
