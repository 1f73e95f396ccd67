// The users of all accounts, with their policies, groups, passwords and quotas.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { caller, may } from "../../lib/session.js";
import { shownRow } from "../../lib/shown.js";
import { menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { checkbox } from "../../ui/form.js";
import { editQuota, quotaCell } from "../../ui/quota.js";
import { inlinePolicyItems, policiesCell } from "./inline-policies.js";
import { createKey } from "./keys.js";
import {
  addButton,
  editNames,
  editPolicies,
  listIfAllowed,
  markDisabled,
  nameCell,
  nameList,
  nothingYet,
  switchItem,
} from "./lists.js";
import { addUser } from "./new-user.js";
import { concernsCaller, ownRightsWarning } from "./own-rights.js";
import { newPasswordField } from "./own.js";

/** Loads the tab. */
export async function usersTab(signal) {
  const [users, keys, allGroups] = await Promise.all([
    api.get("/users", {}, { signal }),
    listIfAllowed("admin:ListAccessKeys", "/keys", signal),
    listIfAllowed("admin:ListGroups", "/groups", signal),
  ]);
  const markGroup = markDisabled("group", allGroups);
  const keysByUser = Map.groupBy(keys, ({ user }) => user);
  const credentials = ({ user, has_password: hasPassword }) => {
    const count = keysByUser.get(user)?.length;
    const parts = [hasPassword && "Password", count && plural(count, "key")].filter(Boolean);
    return parts.length ? h("span.nowrap", parts.join(", ")) : h("span.muted", "None");
  };
  return {
    description: "A user signs in with a password, and its programs use access keys.",
    actions: addButton("admin:AddUser", "Add user", addUser),
    content: filteredTable({
      label: "Users",
      rows: users,
      text: ({ user, account, policies, groups }) =>
        [user, account, ...policies, ...groups].join(" "),
      empty: nothingYet(
        "user",
        "There are no users yet",
        "Give each person and each program its own user, so that the root key can stay locked away.",
      ),
      columns: [
        { title: "User", cell: ({ user, disabled }) => nameCell(user, disabled) },
        users.some(({ account }) => account !== users[0].account) && {
          title: "Account",
          cell: ({ account }) => account,
        },
        { title: "Policies", cell: policiesCell },
        users.some(({ groups }) => groups.length) && {
          title: "Groups",
          cell: ({ groups }) => nameList(groups.map(markGroup)),
        },
        { title: "Credentials", cell: credentials },
        { title: "Size of its buckets", numeric: true, cell: quotaCell },
        { title: "Actions", actions: true, cell: actions },
      ],
    }),
  };
}

function actions(row) {
  const { user } = row;
  const item = (action, label, icon, onclick, kind) =>
    may(`admin:${action}`) && { label, icon, onclick, kind };
  return menu(`Actions for ${user}`, [
    item("AttachPolicy", "Policies", "policy", () => editPolicies("user", row)),
    ...inlinePolicyItems("user", row),
    item("AddGroupMember", "Groups", "user", () => editGroups(row)),
    !user.startsWith("ldap:") &&
      item("SetPassword", "Set password", "lock", () => setPassword(row)),
    item("CreateAccessKey", "Create access key", "key", () =>
      createKey("/key/create", { user }, { shown: shownRow("user", row) }),
    ),
    item("SetUserQuota", "Quota", "drive", () => editQuota("user", row)),
    user !== caller().user && switchItem("user", user, row),
    user !== caller().user &&
      item("RemoveUser", "Delete", "trash", () => removeUser(row), "danger"),
  ]);
}

async function editGroups(row) {
  const { user } = row;
  const change = (verb) => (group) => api.post(`/group/${verb}-member`, { group, user });
  const groups = await listIfAllowed("admin:ListGroups", "/groups");
  return editNames({
    title: `Groups of ${user}`,
    legend: "Member of",
    all: groups.map(({ group }) => group),
    label: markDisabled("group", groups),
    kind: "user",
    row,
    list: "groups",
    add: change("add"),
    remove: change("remove"),
  });
}

function setPassword(row) {
  const { user, has_password: hasPassword } = row;
  const shown = shownRow("user", row, "has_password");
  const input = newPasswordField("New password");
  const onchange = ({ target }) => (input.querySelector("input").disabled = target.checked);
  return editDialog({
    title: `Password of ${user}`,
    body: [
      concernsCaller(row) && ownRightsWarning(),
      h("p", "The user will be signed out everywhere. Its access keys keep working."),
      input,
      hasPassword && checkbox("Remove the password instead", { onchange }),
    ],
    shown,
    action({ password }) {
      const kept = input.querySelector("input").disabled ? null : password;
      shown.expect({ ...row, has_password: kept !== null });
      return api.post("/user/password", { user, password: kept });
    },
  });
}

function removeUser(row) {
  const { user } = row;
  return removeDialog({
    shown: shownRow("user", row, "policies", "inline_policies", "groups"),
    title: `Delete ${user}?`,
    text: "Its password, access keys and share links stop working at once. Its buckets and objects are kept.",
    done: `The user ${user} is deleted.`,
    action: () => api.post("/user/remove", { user }),
  });
}
