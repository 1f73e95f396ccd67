// Who may do what: identities, their credentials and their policies, a tab for each kind.

import { ApiError } from "../../lib/api.js";
import { href } from "../../lib/router.js";
import { caller, may } from "../../lib/session.js";
import { card, pageHeader, tabs } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { accountsTab } from "./accounts.js";
import { encryptionTab } from "./encryption.js";
import { groupsTab } from "./groups.js";
import { keysTab } from "./keys.js";
import { ldapTab } from "./ldap.js";
import { ownTab } from "./own.js";
import { policiesTab } from "./policies.js";
import { providersTab } from "./providers.js";
import { rolesTab } from "./roles.js";
import { tokensTab } from "./tokens.js";
import { usersTab } from "./users.js";

// `load(signal)` resolves to a `description`, the `actions` for the heading, and the `content`.
const TABS = [
  { name: "users", label: "Users", action: "admin:ListUsers", load: usersTab },
  { name: "groups", label: "Groups", action: "admin:ListGroups", load: groupsTab },
  { name: "roles", label: "Roles", action: "admin:ListRoles", load: rolesTab },
  { name: "keys", label: "Access keys", action: "admin:ListAccessKeys", load: keysTab },
  { name: "policies", label: "Policies", action: "admin:ListPolicies", load: policiesTab },
  { name: "accounts", label: "Accounts", action: "admin:ListAccounts", load: accountsTab },
  { name: "tokens", label: "Admin tokens", action: "admin:ListTokens", load: tokensTab },
  { name: "providers", label: "OpenID Connect", action: "admin:ListProviders", load: providersTab },
  { name: "ldap", label: "LDAP", action: "admin:GetLdap", load: ldapTab },
  { name: "encryption", label: "Encryption", action: "admin:GetSecretsStatus", load: encryptionTab },
  { name: "own", label: "Your credentials", action: "admin:ListOwnAccessKeys", load: ownTab },
];

/** Renders the page. */
export async function render({ params, signal }) {
  const allowed = TABS.filter(
    ({ name, action }) => may(action) && (name !== "own" || caller().user),
  );
  if (!allowed.length) {
    const text = "Sign in with a password to manage your access keys, or ask an administrator.";
    const note = emptyState({ icon: "lock", title: "There is nothing that you may manage", text });
    return [pageHeader({ title: "Access" }), card({}, note)];
  }
  const current = params.tab ? allowed.find(({ name }) => name === params.tab) : allowed[0];
  if (!current) throw new ApiError(404, "This tab does not exist, or you may not open it.");
  const { description, actions, content } = await current.load(signal);
  const link = (tab) => ({ ...tab, href: href(`/access/${tab.name}`), isCurrent: tab === current });
  return [
    pageHeader({ title: "Access", description, actions }),
    allowed.length > 1 && tabs("Access", allowed.map(link)),
    content,
  ];
}
