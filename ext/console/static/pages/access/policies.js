// The policies that can be attached to users, groups and roles.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { openDialog } from "../../ui/dialog.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field } from "../../ui/form.js";
import { badge } from "../../ui/layout.js";
import { addButton, listIfAllowed, nameList, policyNames } from "./lists.js";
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
        { title: "Actions", actions: true, cell: actions },
      ],
    }),
  };
}

function actions({ policy, built_in: isBuiltIn }) {
  const read = async () => (await api.get("/policy", { policy })).document;
  const isEditable = !isBuiltIn && may("admin:SetPolicy");
  const show = async () => openDialog({ title: policy, body: policyText(await read()) });
  const edit = async () =>
    editDialog({
      title: `Edit ${policy}`,
      kind: "wide",
      body: policyEditor({ document: await read(), templates: USER_TEMPLATES }),
      action: ({ document }) => api.post("/policy/set", { policy, document }),
    });
  const remove = () =>
    removeDialog({
      title: `Delete ${policy}?`,
      text: "Only a policy that is not attached to anyone can be deleted.",
      action: () => api.post("/policy/remove", { policy }),
    });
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
  async function action(values) {
    // The operation would replace a policy of the same name.
    if ((await policyNames()).includes(values.policy)) {
      throw new ApiError(409, "A policy with this name exists already.");
    }
    await api.post("/policy/set", values);
  }
  return editDialog({
    title: "Create a policy",
    kind: "wide",
    body: [
      field("Name", { name: "policy", required: true }),
      policyEditor({ document, templates: USER_TEMPLATES }),
    ],
    submit: "Create policy",
    done: "The policy is created.",
    action,
  });
}
