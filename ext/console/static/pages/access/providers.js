// OpenID Connect providers, for single sign-on and for web identities.

import { api, ApiError, apiUrl } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { caller, may } from "../../lib/session.js";
import { findRow, shownRow } from "../../lib/shown.js";
import { menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { filteredTable } from "../../ui/filtered-table.js";
import { checkbox, field, textarea } from "../../ui/form.js";
import { toast } from "../../ui/toast.js";
import { addButton, nameCell, nameList, nothingYet } from "./lists.js";
import { ownRightsWarning } from "./own-rights.js";

/** Loads the tab. */
export async function providersTab(signal) {
  const rows = await api.get("/oidc-providers", {}, { signal });
  return {
    description: "People and workloads that a provider knows can sign in without being users.",
    actions: addButton("admin:SetProvider", "Add provider", addProvider),
    content: filteredTable({
      label: "Providers",
      rows,
      text: ({ provider, settings }) => `${provider} ${settings.issuer}`,
      empty: nothingYet("globe", "There are no providers yet", "Add one for single sign-on."),
      columns: [
        { title: "Provider", cell: ({ provider }) => nameCell(provider) },
        { title: "Issuer", wide: true, cell: ({ settings }) => settings.issuer },
        { title: "Sign-in page", cell: ({ settings }) => (settings.client_id ? "Yes" : "No") },
        { title: "Policies", cell: policies },
        { title: "Actions", actions: true, cell: actions },
      ],
    }),
  };
}

function policies({ settings: { grants, policy_claim: claim } }) {
  const names = new Set(grants.map(({ policy }) => policy));
  return nameList([...names, ...(claim ? [`those in the claim ${claim}`] : [])]);
}

function actions(row) {
  const { provider } = row;
  const remove = () =>
    removeDialog({
      title: `Delete ${provider}?`,
      shown: shownProvider(row),
      body: [warnIfSignedInWith(provider), h("p", "The sessions of all its identities end.")],
      done: "The provider is deleted.",
      action: () => api.post("/oidc-provider/remove", { provider }),
    });
  return menu(`Actions for ${provider}`, [
    may("admin:SetProvider") && { label: "Edit", icon: "edit", onclick: () => editProvider(row) },
    may("admin:RemoveProvider") && {
      label: "Delete",
      icon: "trash",
      kind: "danger",
      onclick: remove,
    },
  ]);
}

function warnIfSignedInWith(provider) {
  const { name, user } = caller();
  return (user || name).startsWith(`oidc:${provider}:`) && ownRightsWarning();
}

function addProvider() {
  const callback = new URL(apiUrl("/oidc/NAME/callback"), location.href);
  const hint = `The redirect URI to register at the provider is ${callback}`;
  return editDialog({
    title: "Add a provider",
    body: [field("Name", { name: "provider", required: true, hint }), inputs({})],
    submit: "Add provider",
    done: "The provider is added.",
    async action({ provider, ...values }) {
      if (await findRow("provider", provider))
        throw new ApiError(409, `The provider ${provider} exists already.`);
      return store(provider, {}, values);
    },
  });
}

function shownProvider(row) {
  return shownRow("provider", row, "settings", "has_client_secret");
}

function editProvider(row) {
  const { provider, settings, has_client_secret: hasSecret } = row;
  return editDialog({
    shown: shownProvider(row),
    title: `Provider ${provider}`,
    body: [
      warnIfSignedInWith(provider),
      h("p", "Any change ends the sessions of its identities."),
      inputs(settings, hasSecret),
    ],
    action: (values) => store(provider, settings, values),
  });
}

function inputs(settings, hasSecret = false) {
  const setting = (label, name, options) =>
    field(label, { name, value: settings[name], ...options });
  return [
    setting("Issuer", "issuer", { required: true, placeholder: "https://login.example.com" }),
    checkbox("Allow plain HTTP", {
      name: "allow_http",
      checked: settings.allow_http,
      hint: "Anyone on the network can then forge identities.",
    }),
    setting("Client id", "client_id", { hint: "With one, the sign-in page offers the provider." }),
    field("Client secret", {
      name: "secret",
      type: "password",
      autocomplete: "new-password",
      required: hasSecret,
      hint: hasSecret && "Enter it again, because it cannot be read back.",
    }),
    field("Audiences", {
      name: "audiences",
      value: settings.audiences?.join(" "),
      hint: "Of web identity tokens, separated by spaces. The default is the client id.",
    }),
    textarea("Grants", {
      name: "grants",
      rows: 3,
      value: formatGrants(settings.grants),
      placeholder: "consoleAdmin:groups=storage-admins",
      hint: "One POLICY:CLAIM=PATTERN on each line. Join several claims with &.",
    }),
    setting("Policy claim", "policy_claim", { hint: "A claim that lists names of policies." }),
    setting("Name on the sign-in page", "label"),
  ];
}

// The settings that the form does not show keep their values. So do grants that were not edited,
// since the API accepts patterns that their lines cannot express.
async function store(provider, old, { secret, audiences, grants, ...values }) {
  const isEdited = grants !== formatGrants(old.grants);
  const settings = {
    ...old,
    ...values,
    audiences: audiences.match(/\S+/g) ?? [],
    grants: isEdited ? (grants.match(/\S.*/g) ?? []).map(parseGrant) : old.grants,
  };
  const request = { provider, settings, client_secret: secret };
  const { problem } = await api.post("/oidc-provider/set", request);
  if (problem) toast(`The provider does not work yet: ${problem}`, "warning");
}

function formatGrants(grants = []) {
  const conditions = (claims) => Object.entries(claims).map((pair) => pair.join("="));
  return grants.map(({ policy, claims }) => `${policy}:${conditions(claims).join("&")}`).join("\n");
}

function parseGrant(line) {
  const [, policy, conditions = ""] = /^([^:]+):(.+)$/.exec(line.trim()) ?? [];
  const pairs = conditions.split("&").map((one) => /^([^=]+)=(.+)$/.exec(one)?.slice(1));
  const claims = Object.fromEntries(pairs.filter(Boolean));
  if (Object.keys(claims).length < pairs.length)
    throw new ApiError(400, `"${line}" is not POLICY:CLAIM=PATTERN, with each claim once.`);
  return { policy, claims };
}
