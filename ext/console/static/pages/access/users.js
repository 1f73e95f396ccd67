// The users of all accounts, with their policies, groups, passwords and quotas.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { caller, may } from "../../lib/session.js";
import { menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { checkbox, field, select } from "../../ui/form.js";
import { editQuota, quotaCell } from "../../ui/quota.js";
import { inlinePolicyItems, policiesCell } from "./inline-policies.js";
import { createKey, showKeyPair } from "./keys.js";
import {
  addButton,
  editNames,
  editPolicies,
  listIfAllowed,
  nameCell,
  nameChoices,
  nameList,
  nothingYet,
  policyNames,
  switchItem,
} from "./lists.js";
import { newPasswordField } from "./own.js";

/** Loads the tab. */
export async function usersTab(signal) {
  const [users, keys] = await Promise.all([
    api.get("/users", {}, { signal }),
    listIfAllowed("admin:ListAccessKeys", "/keys", signal),
  ]);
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
          cell: ({ groups }) => nameList(groups),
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
    item("CreateAccessKey", "Create access key", "key", () => createKey("/key/create", { user })),
    item("SetUserQuota", "Quota", "drive", () => editQuota("user", row)),
    user !== caller().user && switchItem("user", user, row.disabled),
    user !== caller().user &&
      item("RemoveUser", "Delete", "trash", () => removeUser(user), "danger"),
  ]);
}

async function addUser() {
  const [names, accounts] = await Promise.all([
    policyNames(),
    listIfAllowed("admin:ListAccounts", "/accounts"),
  ]);
  const policies = nameChoices("Policies", names);
  let created = null; // if a later step fails, the next attempt continues there
  async function action({ user, account = "", password, withKey }) {
    if (created !== user)
      await api.post("/user/add", { user, account, policies: policies.chosen() });
    created = user;
    if (password) await api.post("/user/password", { user, password });
    return withKey ? api.post("/key/create", { user }) : null;
  }
  const result = await editDialog({
    title: "Add a user",
    body: [
      field("Name", { name: "user", required: true }),
      accounts.length > 1 &&
        select("Account", { name: "account", options: accounts.map(({ account }) => account) }),
      may("admin:SetPassword") && newPasswordField("Password (optional)", { required: false }),
      may("admin:CreateAccessKey") &&
        checkbox("Create an access key", { name: "withKey", hint: "For S3 clients and programs." }),
      policies,
    ],
    submit: "Add user",
    done: "The user is added.",
    action,
  });
  if (result?.secret_key) await showKeyPair(result);
}

async function editGroups({ user, groups }) {
  const change = (verb) => (group) => api.post(`/group/${verb}-member`, { group, user });
  return editNames({
    title: `Groups of ${user}`,
    legend: "Member of",
    all: (await listIfAllowed("admin:ListGroups", "/groups")).map(({ group }) => group),
    current: groups,
    add: change("add"),
    remove: change("remove"),
  });
}

function setPassword({ user, has_password: hasPassword }) {
  const input = newPasswordField("New password");
  const onchange = ({ target }) => (input.querySelector("input").disabled = target.checked);
  return editDialog({
    title: `Password of ${user}`,
    body: [
      h("p", "The user will be signed out everywhere. Its access keys keep working."),
      input,
      hasPassword && checkbox("Remove the password instead", { onchange }),
    ],
    action: ({ password = null }) => api.post("/user/password", { user, password }),
  });
}

function removeUser(user) {
  return removeDialog({
    title: `Delete ${user}?`,
    text: "Its password, access keys and share links stop working at once. Its buckets and objects are kept.",
    done: `The user ${user} is deleted.`,
    action: () => api.post("/user/remove", { user }),
  });
}
