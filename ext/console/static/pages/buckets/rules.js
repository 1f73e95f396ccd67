// The card of a setting that is a list of rules, which S3 can only replace as a whole.

import { ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { refresh } from "../../lib/router.js";
import { children, xml } from "../../lib/s3.js";
import { button, menu } from "../../ui/button.js";
import { editDialog, removeDialog } from "../../ui/edit.js";
import { unlessUnchanged } from "../../ui/form.js";
import { table } from "../../ui/table.js";
import { readSetting, settingCard, writeSetting } from "./configuration.js";

// A setting of the lifecycle, which a write without this header would reset.
const MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size";

/**
 * Returns the card. `setting` is the sub-resource, and `root` and `element` name its XML elements.
 *
 * Rules are the elements of the response, so those that are not edited are written back unchanged.
 * `columns` describe them. `form(rule, root)` returns the inputs for one, which is undefined if it
 * is new, and `build(values, rule)` returns its new XML. `none` is the document without rules, for
 * a setting that cannot be deleted. `preamble(root, values)` returns the XML before the rules, and
 * gets no values when one is deleted. `removal` says what a deletion does.
 */
export function rulesCard(bucket, signal, kind) {
  const { title, description, setting, root, element, columns, empty, form, build } = kind;
  return settingCard(title, description, async () => {
    const shown = await readSetting(bucket, setting, signal);
    const rules = children(shown?.xml, element);
    async function save(changed, values) {
      // The page may be hours old, and must not bring back a rule that was deleted since.
      const current = await readSetting(bucket, setting);
      if (current?.text !== shown?.text) {
        refresh();
        throw new ApiError(409, "The rules have changed meanwhile. Cancel, and review them.");
      }
      if (!changed.length) return writeSetting(bucket, setting, kind.none);
      const minimum = current?.headers[MINIMUM_SIZE];
      return writeSetting(
        bucket,
        setting,
        xml(root, kind.preamble?.(shown?.xml, values), changed),
        minimum && { [MINIMUM_SIZE]: minimum },
      );
    }
    const edit = (rule) =>
      editDialog({
        title: rule ? "Edit the rule" : "Add a rule",
        body: form(rule, shown?.xml),
        action: (values) => {
          const built = build(values, rule);
          return save(rule ? rules.with(rules.indexOf(rule), built) : [...rules, built], values);
        },
      });
    const remove = (rule) =>
      removeDialog({
        title: "Delete this rule?",
        text: kind.removal ?? "It stops applying at once.",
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

/** Returns the Filter of a rule, from the input that showed `oldPrefix`, and further conditions. */
export function filterXml(value, oldPrefix, others) {
  const prefix = xml("Prefix", unlessUnchanged(value, oldPrefix) || null);
  const conditions = [prefix, ...others].filter(Boolean);
  return xml("Filter", conditions.length > 1 ? xml("And", conditions) : conditions);
}
