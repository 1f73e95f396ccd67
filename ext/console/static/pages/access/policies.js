// The policies that can be attached to users, groups and roles.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { may } from "../../lib/session.js";
import { Shown, unlessMissing } from "../../lib/shown.js";
import { button, menu } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field } from "../../ui/form.js";
import { badge } from "../../ui/layout.js";
import { addButton, listIfAllowed, nameList } from "./lists.js";
import { concernsCaller, ownRightsWarning } from "./own-rights.js";
import { policyEditor, policyText } from "./policy-editor.js";
import { USER_TEMPLATES } from "./policy-templates.js";

/** Loads the tab. */
export async function policiesTab(signal) {
  const [policies, users, groups, roles] = await Promise.all([
    api.get("/policies", {}, { signal }),
    listIfAllowed("admin:ListUsers", "/users", signal),
    listIfAllowed("admin:ListGroups", "/groups", signal),
    listIfAllowed("admin:ListRoles", "/roles", signal),
  ]);
  const holders = ({ policy }) =>
    [...groups, ...roles, ...users]
      .filter((holder) => holder.policies.includes(policy))
      .map(({ user, group, role }) => user ?? (group ? `group ${group}` : `role ${role}`));
  const own = new Set([...groups, ...users].filter(concernsCaller).flatMap((one) => one.policies));
  const name = ({ policy, built_in: isBuiltIn }) =>
    h("span.row", h("strong", policy), isBuiltIn && badge("info", "Built in"));
  return {
    description: "A request is allowed if a policy allows it and none denies it.",
    actions: addButton("admin:SetPolicy", "Create policy", () => createPolicy()),
    content: filteredTable({
      label: "Policies",
      rows: policies,
      text: ({ policy }) => policy,
      columns: [
        { title: "Policy", cell: name },
        may("admin:ListUsers") && {
          title: "Attached to",
          cell: (row) => nameList(holders(row)),
        },
        { title: "Actions", actions: true, cell: (row) => actions(row, own.has(row.policy)) },
      ],
    }),
  };
}

function actions({ policy, built_in: isBuiltIn }, isOwn) {
  const read = async () => (await api.get("/policy", { policy })).document;
  const isEditable = !isBuiltIn && may("admin:SetPolicy");
  const show = async () => openDialog({ title: policy, body: policyText(await read()) });
  const shownAs = (document) =>
    new Shown(`The policy ${policy} has changed`, document, () => unlessMissing(read()));
  async function edit() {
    const document = await read();
    const shown = shownAs(document);
    const editor = policyEditor({ document, templates: USER_TEMPLATES });
    return editDialog({
      title: `Edit ${policy}`,
      kind: "wide",
      body: [isOwn && ownRightsWarning(), editor],
      shown,
      action(values) {
        editor.requireEdit();
        shown.expect(values.document);
        return api.post("/policy/set", { policy, document: values.document, exists: true });
      },
    });
  }
  async function remove() {
    const document = may("admin:GetPolicy") ? await read() : null;
    return removeDialog({
      title: `Delete ${policy}?`,
      body: [
        h("p", "Only a policy that is not attached to anyone can be deleted."),
        document && policyText(document),
      ],
      shown: document && shownAs(document),
      action: () => api.post("/policy/remove", { policy }),
    });
  }
  const label = isEditable ? "Edit" : "Show";
  return [
    may("admin:GetPolicy") &&
      button(label, {
        kind: "small",
        "aria-label": `${label} ${policy}`,
        onclick: isEditable ? edit : show,
      }),
    menu(`Actions for ${policy}`, [
      may("admin:SetPolicy") && {
        label: "Duplicate",
        icon: "copy",
        onclick: async () => createPolicy(await read()),
      },
      !isBuiltIn &&
        may("admin:RemovePolicy") && {
          label: "Delete",
          icon: "trash",
          kind: "danger",
          onclick: remove,
        },
    ]),
  ];
}

function createPolicy(document) {
  const editor = policyEditor({ document, templates: USER_TEMPLATES, isNew: true });
  return editDialog({
    title: "Create a policy",
    kind: "wide",
    body: [field("Name", { name: "policy", required: true }), editor],
    submit: "Create policy",
    done: "The policy is created.",
    action(values) {
      editor.requireEdit();
      return api.post("/policy/set", { ...values, exists: false });
    },
  });
}
