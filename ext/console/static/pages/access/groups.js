// Groups, whose policies apply to all their members.

import { api } from "../../lib/api.js";
import { may } from "../../lib/session.js";
import { shownRow } from "../../lib/shown.js";
import { menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field } from "../../ui/form.js";
import { inlinePolicyItems, policiesCell } from "./inline-policies.js";
import {
  addButton,
  editNames,
  editPolicies,
  listIfAllowed,
  markDisabled,
  nameCell,
  nameChoices,
  nameList,
  nothingYet,
  policyNames,
  switchItem,
} from "./lists.js";

/** Loads the tab. */
export async function groupsTab(signal) {
  const [groups, users] = await Promise.all([
    api.get("/groups", {}, { signal }),
    listIfAllowed("admin:ListUsers", "/users", signal),
  ]);
  const markUser = markDisabled("user", users);
  return {
    description: "The policies of a group apply to all its members.",
    actions: addButton("admin:AddGroup", "Add group", addGroup),
    content: filteredTable({
      label: "Groups",
      rows: groups,
      text: ({ group, policies, members }) => [group, ...policies, ...members].join(" "),
      empty: nothingYet(
        "user",
        "There are no groups yet",
        "A group gives several users the same permissions.",
      ),
      columns: [
        { title: "Group", cell: ({ group, disabled }) => nameCell(group, disabled) },
        { title: "Policies", cell: policiesCell },
        { title: "Members", wide: true, cell: ({ members }) => nameList(members.map(markUser)) },
        { title: "Actions", actions: true, cell: actions },
      ],
    }),
  };
}

function actions(row) {
  const { group } = row;
  const remove = () =>
    removeDialog({
      title: `Delete ${group}?`,
      shown: shownRow("group", row, "policies", "inline_policies"),
      text: "Only a group without members can be deleted.",
      action: () => api.post("/group/remove", { group }),
    });
  return menu(`Actions for ${group}`, [
    may("admin:AddGroupMember") && {
      label: "Members",
      icon: "user",
      onclick: () => editMembers(row),
    },
    may("admin:AttachGroupPolicy") && {
      label: "Policies",
      icon: "policy",
      onclick: () => editPolicies("group", row),
    },
    ...inlinePolicyItems("group", row),
    switchItem("group", group, row),
    may("admin:RemoveGroup") && { label: "Delete", icon: "trash", kind: "danger", onclick: remove },
  ]);
}

async function addGroup() {
  const policies = nameChoices("Policies", await policyNames());
  return editDialog({
    title: "Add a group",
    body: [field("Name", { name: "group", required: true }), policies],
    submit: "Add group",
    done: "The group is added.",
    action: ({ group }) => api.post("/group/add", { group, policies: policies.chosen() }),
  });
}

async function editMembers(row) {
  const { group } = row;
  const change = (verb) => (user) => api.post(`/group/${verb}-member`, { group, user });
  const users = await listIfAllowed("admin:ListUsers", "/users");
  return editNames({
    title: `Members of ${group}`,
    legend: "Users",
    all: users.map(({ user }) => user),
    label: markDisabled("user", users),
    kind: "group",
    row,
    list: "members",
    add: change("add"),
    remove: change("remove"),
  });
}
