// The LDAP directory: its settings, the policies of its groups, and the users of its people.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { caller, may } from "../../lib/session.js";
import { Shown } from "../../lib/shown.js";
import { button, menu } from "../../ui/button.js";
import { editDialog, removeDialog, report } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { field } from "../../ui/form.js";
import { badge, banner, card, facts } from "../../ui/layout.js";
import { message, timeAgo } from "../../ui/text.js";
import { editSettings } from "./ldap-settings.js";
import {
  addButton,
  listIfAllowed,
  nameCell,
  nameChoices,
  nameList,
  nothingYet,
  policyNames,
} from "./lists.js";
import { ownRightsWarning } from "./own-rights.js";

const STATES = {
  active: ["ok", "Active"],
  disabled: ["warning", "Disabled in the directory"],
  left: ["neutral", "Has left"],
  unresolved: ["danger", "Unresolved"],
};

/** Loads the tab. */
export async function ldapTab(signal) {
  const description = "People sign in with their password of LDAP or Active Directory.";
  const directory = await api.get("/ldap", {}, { signal });
  if (!directory) {
    return {
      description,
      actions: addButton("admin:SetLdap", "Connect a directory", () => editSettings(null)),
      content: nothingYet("globe", "There is no directory yet", "Connect one to use its groups."),
    };
  }
  const users = await listUsers(signal);
  return {
    description,
    actions: [
      may("admin:SyncLdap") && button("Synchronize now", { icon: "refresh", onclick: synchronize }),
      may("admin:AddLdapUser") && button("Add person", { icon: "user", onclick: addPerson }),
      addButton("admin:SetLdapGroup", "Add group", () => editGroup({ policies: [] })),
    ],
    content: h(
      "div.stack",
      directory.problem &&
        banner(
          "warning",
          h("p", "The last synchronization has failed, so people who have left may keep access."),
          h("p", message(directory.problem)),
        ),
      warnings(directory).map((text) => banner("warning", h("p", text))),
      settingsCard(directory, users),
      h("h2", "Groups with policies"),
      groupTable(directory.groups),
      may("admin:ListLdapUsers") && [h("h2", "People"), userTable(users)],
    ),
  };
}

function listUsers(signal) {
  return listIfAllowed("admin:ListLdapUsers", "/ldap/users", signal);
}

function warnIfSignedInWithIt() {
  return caller().user.startsWith("ldap:") && ownRightsWarning();
}

function warnings({ settings, without_password_time: untimed }) {
  return [
    settings.allow_plaintext &&
      settings.urls.some((url) => url.startsWith("ldap:")) &&
      "Passwords are sent to the directory without TLS.",
    untimed > 0 &&
      `The directory does not show when the password of ${plural(untimed, "user")} was set, so a new one may not end their sessions. These last at most 12 hours.`,
  ].filter(Boolean);
}

function settingsCard(directory, users) {
  const { settings, synced_ms: synced } = directory;
  const read = () => Promise.all([api.get("/ldap"), listUsers()]);
  const essence = ([one, people]) => [one?.settings, one?.groups, people.map(({ user }) => user)];
  const remove = () =>
    removeDialog({
      shown: new Shown("The directory has changed", [directory, users], read, essence),
      title: "Disconnect the directory?",
      body: [
        warnIfSignedInWithIt(),
        h(
          "p",
          `The policies of its groups and ${plural(users.length, "user")} with all access keys are deleted.`,
        ),
      ],
      submit: "Disconnect",
      done: "The directory is disconnected.",
      action: () => api.post("/ldap/remove", { force: users.length > 0 }),
    });
  const actions = menu("Actions for the directory", [
    may("admin:SetLdap") && { label: "Edit", icon: "edit", onclick: () => editSettings(directory) },
    may("admin:RemoveLdap") && {
      label: "Disconnect",
      icon: "trash",
      kind: "danger",
      onclick: remove,
    },
  ]);
  const search = (filter, bases) => (bases.length ? `${filter} in ${bases.join("; ")}` : "None");
  return card(
    { title: "Directory", actions },
    facts([
      ["Servers", settings.urls.join(", ")],
      ["People", search(settings.user_filter, settings.user_bases)],
      ["Groups", search(settings.group_filter, settings.group_bases)],
      ["Last synchronized", synced ? timeAgo(synced) : "Never"],
    ]),
  );
}

function groupTable(rows) {
  const name = ({ group, is_missing: isMissing }) =>
    h("span.row", group, isMissing && badge("warning", "Missing"));
  return filteredTable({
    label: "Groups",
    rows,
    text: ({ group, policies }) => [group, ...policies].join(" "),
    empty: nothingYet("policy", "No group has a policy yet", "Only people with one can sign in."),
    columns: [
      { title: "Group", wide: true, cell: name },
      { title: "Policies", cell: ({ policies }) => nameList(policies) },
      { title: "Actions", actions: true, cell: groupActions },
    ],
  });
}

function groupActions(row) {
  const { group } = row;
  const remove = () =>
    removeDialog({
      title: "Take all policies from this group?",
      body: [warnIfSignedInWithIt(), h("p", group)],
      shown: shownGroup(row),
      submit: "Revoke",
      done: "The group has no policies.",
      action: () => api.post("/ldap/group/set", { group, policies: [] }),
    });
  const items = [
    { label: "Policies", icon: "policy", onclick: () => editGroup(row) },
    { label: "Revoke", icon: "trash", kind: "danger", onclick: remove },
  ];
  return menu(`Actions for ${group}`, may("admin:SetLdapGroup") ? items : []);
}

function shownGroup(row) {
  const read = async () =>
    (await api.get("/ldap"))?.groups.find(({ group }) => group === row.group);
  return new Shown("The group has changed", row, read, ({ policies }) => policies);
}

// Only the server can tell whether two distinguished names are those of the same group.
async function requireNoPolicies(group) {
  const { policies } = await api.get("/ldap/group", { group });
  if (policies.length) {
    throw new ApiError(
      409,
      `This group has policies already: ${policies.join(", ")}. Edit it instead.`,
    );
  }
}

async function editGroup(row) {
  const { group, policies } = row;
  const names = new Set([...(await policyNames()), ...policies]);
  const choices = nameChoices("Policies", [...names], policies);
  const input = field("Distinguished name", {
    name: "group",
    value: group,
    required: true,
    readonly: Boolean(group),
    placeholder: "cn=staff,ou=groups,dc=example,dc=com",
  });
  return editDialog({
    title: "Policies of a group",
    body: [group && warnIfSignedInWithIt(), input, choices],
    shown: group && shownGroup(row),
    async action(values) {
      if (!group) await requireNoPolicies(values.group);
      await api.post("/ldap/group/set", { group: values.group, policies: choices.chosen() });
    },
  });
}

function userTable(rows) {
  return filteredTable({
    label: "People",
    rows,
    text: ({ user, dn, groups, policies }) => [user, dn, ...groups, ...policies].join(" "),
    empty: nothingYet("user", "Nobody has signed in yet", "People get a user when they first do."),
    columns: [
      { title: "User", cell: ({ user }) => nameCell(user) },
      { title: "Distinguished name", wide: true, cell: ({ dn }) => dn },
      { title: "State", cell: ({ state }) => badge(...STATES[state]) },
      { title: "Policies", cell: ({ policies }) => nameList(policies) },
    ],
  });
}

function addPerson() {
  const hint = "Its user can then get policies and access keys on the tab Users.";
  return editDialog({
    title: "Add a person",
    body: field("Name or distinguished name", { name: "person", required: true, hint }),
    submit: "Add person",
    done: "The person has a user.",
    action: ({ person }) => api.post("/ldap/user/add", { person }),
  });
}

async function synchronize() {
  const { users, changed } = await api.post("/ldap/sync", {});
  report(`${plural(users, "user")} looked up, ${changed} changed.`);
}
