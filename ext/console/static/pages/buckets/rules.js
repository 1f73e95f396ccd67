// The card of a setting that is a list of rules, which S3 can only replace as a whole.

import { h } from "../../lib/dom.js";
import { children, xml } from "../../lib/s3.js";
import { button, menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { facts } from "../../ui/layout.js";
import { table } from "../../ui/table.js";
import { openSetting, settingCard } from "./configuration.js";

/**
 * Returns the card. `setting` is the sub-resource, and `root` and `element` name its XML elements.
 *
 * Rules are the elements of the response, so those that are not edited are written back unchanged.
 * `columns` describe them. `form(rule, root)` returns the inputs for one, which is undefined if it
 * is new, and `build(values, rule)` returns its new XML. `none` is the document without rules, for
 * a setting that cannot be deleted. `preamble(root, values)` returns the XML before the rules, and
 * gets no values when one is deleted. `removal` says what a deletion does. `confirm(values, rule)`
 * may ask before a rule is saved, and throws to prevent that.
 */
export function rulesCard(bucket, signal, kind) {
  const { title, description, setting, root, element, columns, empty, form, build } = kind;
  return settingCard(title, description, async () => {
    const stored = await openSetting(bucket, setting, signal, "The rules have changed");
    const rules = children(stored.root, element);
    function save(changed, values) {
      if (!changed.length) return stored.write(kind.none);
      return stored.write(xml(root, kind.preamble?.(stored.root, values), changed));
    }
    const edit = (rule) =>
      editDialog({
        ...stored.dialog,
        title: rule ? "Edit the rule" : "Add a rule",
        body: form(rule, stored.root),
        action: async (values) => {
          const built = build(values, rule);
          if (kind.confirm) {
            await kind.confirm(values, rule);
            await stored.dialog.shown.confirm(); // the question may have been open for long
          }
          return save(rule ? rules.with(rules.indexOf(rule), built) : [...rules, built], values);
        },
      });
    const remove = (rule) =>
      removeDialog({
        ...stored.dialog,
        title: "Delete this rule?",
        body: [
          facts(columns.map((column) => [column.title, column.cell(rule)])),
          h("p", kind.removal ?? "It stops applying at once."),
        ],
        action: () => save(rules.filter((other) => other !== rule)),
      });
    const actions = (rule) =>
      menu(`Actions for rule ${rules.indexOf(rule) + 1}`, [
        { label: "Edit", icon: "edit", onclick: () => edit(rule) },
        { label: "Delete", icon: "trash", kind: "danger", onclick: () => remove(rule) },
      ]);
    return {
      actions: button("Add a rule", { icon: "plus", onclick: () => edit() }),
      content: table({
        label: title,
        rows: rules,
        empty: h("p.muted", empty),
        columns: [...columns, { title: "Actions", actions: true, cell: actions }],
      }),
    };
  });
}

/** Returns the Filter of a rule, from its prefix and further conditions. */
export function filterXml(prefix, others) {
  const conditions = [xml("Prefix", prefix || null), ...others].filter(Boolean);
  return xml("Filter", conditions.length > 1 ? xml("And", conditions) : conditions);
}
