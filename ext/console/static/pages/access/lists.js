// What the tabs of the access page share: their lists, and the editing of sets of names.

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { caller, may } from "../../lib/session.js";
import { shownRow } from "../../lib/shown.js";
import { button, copyButton } from "../../ui/button.js";
import { editDialog, report } from "../../ui/edit.js";
import { checkbox, field, textarea } from "../../ui/form.js";
import { badge, card } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { concernsCaller, ownRightsWarning } from "./own-rights.js";

/** Returns the result of an operation that lists something, or an empty list without its `action`. */
export async function listIfAllowed(action, path, signal) {
  return may(action) ? api.get(path, {}, { signal }) : [];
}

/** Returns the names of the policies that the caller may know of. */
export async function policyNames() {
  return (await listIfAllowed("admin:ListPolicies", "/policies")).map(({ policy }) => policy);
}

/** Returns the main button of a tab, if the caller is allowed its action. */
export function addButton(action, label, onclick) {
  return may(action) && button(label, { icon: "plus", kind: "primary", onclick });
}

/** Returns what a tab shows instead of an empty table. */
export function nothingYet(icon, title, text) {
  return card({}, emptyState({ icon, title, text, tone: "info" }));
}

/** Returns a name, marked if it is disabled. */
export function nameCell(name, isDisabled) {
  return h("span.row", h("strong", name), isDisabled && badge("warning", "Disabled"));
}

/** Returns a set of names, such as policies. */
export function nameList(names) {
  if (!names.length) return h("span.muted", "None");
  return h(
    "span.names",
    names.map((name) => badge("neutral", name)),
  );
}

/** Returns a value that is to be copied, such as a new secret. */
export function secretField(label, value) {
  const onfocus = ({ target }) => target.select();
  return h(
    "div.secret",
    field(label, { value, readonly: true, class: "mono", onfocus }),
    copyButton(value, { label: `Copy the ${label.toLowerCase()}`, iconOnly: true }),
  );
}

/** Returns the input `accounts`, for those that may use a target or a remote. */
export function accountsField(accounts) {
  return field("Further accounts that may use it", {
    name: "accounts",
    value: accounts?.join(" "),
    hint: "Separated by spaces. The account root always may.",
  });
}

/** Returns the input `ca_certificates`, for the TLS of a target or a remote. */
export function authoritiesField(value) {
  return textarea("Certificate authorities", {
    name: "ca_certificates",
    rows: 2,
    value,
    hint: "In PEM. If this is empty, those of the system are trusted.",
  });
}

/** Returns the menu item that disables or enables the "user", "group" or "key" of a row. */
export function switchItem(kind, name, row) {
  const isDisabled = row.disabled;
  const label = isDisabled ? "Enable" : "Disable";
  const action = `admin:${label}${{ user: "User", group: "Group", key: "AccessKey" }[kind]}`;
  const done = `The ${kind} ${name} is ${label.toLowerCase()}d.`;
  const send = () => api.post(`/${kind}/${label.toLowerCase()}`, { [kind]: name });
  async function onclick() {
    const shown = shownRow(kind, row);
    if (!isDisabled && concernsCaller(row)) {
      const question = { title: `Disable ${name}?`, body: ownRightsWarning(), submit: label };
      return editDialog({ ...question, danger: true, done, shown, action: send });
    }
    await shown.confirm();
    await send();
    report(done);
  }
  return may(action) && { label, icon: isDisabled ? "play" : "pause", onclick };
}

/**
 * Returns a checkbox for each name, which `label(name)` describes. The method `chosen()` of the element
 * returns the checked ones.
 */
export function nameChoices(legend, names, checked = [], label = (name) => name) {
  const box = (name) => checkbox(label(name), { value: name, checked: checked.includes(name) });
  const element = h(
    "fieldset.choices",
    h("legend", legend),
    names.length ? h("div.name-choices", names.map(box)) : h("p.muted", "There are none."),
  );
  const chosen = () => [...element.querySelectorAll(":checked")].map(({ value }) => value);
  return Object.assign(element, { chosen });
}

/** Returns a function that marks the names of those "user" or "group" `rows` that are disabled. */
export function markDisabled(kind, rows) {
  const disabled = new Set(rows.filter((row) => row.disabled).map((row) => row[kind]));
  return (name) => (disabled.has(name) ? `${name} (disabled)` : name);
}

/**
 * Opens a form that changes the set of names in the field `list` of a row, by calling `add` and `remove`
 * with single names. `kind` and `row` are those of `shownRow`, and `label` is that of `nameChoices`.
 */
export function editNames({ title, legend, all, label, kind, row, list, add, remove }) {
  const choices = nameChoices(legend, [...new Set([...all, ...row[list]])], row[list], label);
  const shown = shownRow(kind, row, list);
  const warning = h("div");
  function warn() {
    const isOwn = concernsCaller(row) || concernsCaller({ ...row, [list]: choices.chosen() });
    fill(warning, isOwn && ownRightsWarning()).hidden = !isOwn;
  }
  async function action(_values, _signal, current) {
    const [wanted, present] = [choices.chosen(), new Set(current[list])];
    // Adding comes first, so that administrators who replace their own policy can finish. Their own
    // membership comes last, because they may be unable to do anything afterwards.
    const changed = [
      ...wanted.filter((name) => !present.has(name)),
      ...current[list].filter((name) => !wanted.includes(name)),
    ];
    const isCaller = (name) => list === "members" && name === caller().user;
    for (const name of changed.toSorted((a, b) => isCaller(a) - isCaller(b))) {
      const isRemoved = present.delete(name);
      if (!isRemoved) present.add(name);
      shown.expect({ ...row, [list]: [...present] });
      await (isRemoved ? remove(name) : add(name));
    }
  }
  choices.onchange = warn;
  warn();
  return editDialog({ title, body: [choices, warning], shown, action });
}

/** Opens the form for the policies of the "user", "group" or "role" that `holder` describes. */
export async function editPolicies(kind, holder) {
  const change = (verb) => (policy) =>
    api.post(`/${kind}/${verb}`, { [kind]: holder[kind], policy });
  return editNames({
    title: `Policies of ${holder[kind]}`,
    legend: "Attached policies",
    all: await policyNames(),
    kind,
    row: holder,
    list: "policies",
    add: change("attach"),
    remove: change("detach"),
  });
}
