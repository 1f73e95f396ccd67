// The transitions of lifecycle rules, which move the data of versions to tiers.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { children, textOf, xml } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { field, select } from "../../ui/form.js";
import { card } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { tiersTable } from "../remotes/tiers.js";

const KINDS = {
  Transition: { what: "Objects", age: "Days" },
  NoncurrentVersionTransition: { what: "Old versions", age: "NoncurrentDays" },
};

/** Returns a description of the element of a transition. */
export function describeTransition(node) {
  const { what, age } = KINDS[node.localName];
  const [date, kept] = [textOf(node, "Date"), textOf(node, "NewerNoncurrentVersions")];
  const days = Number(textOf(node, age));
  const when = date ? `from ${date.slice(0, 10)} on` : `after ${plural(days, "day")}`;
  const except = kept ? `, except for the newest ${kept}` : "";
  return h("p", `${what} to ${textOf(node, "StorageClass")} ${when}${except}`);
}

/** Returns the inputs for the transitions of a rule. `tiers` are those that the caller may see. */
export function transitionInputs(transitions, tiers) {
  if (may("admin:ListTiers") && !tiers.length && !transitions.length) return [];
  return slots(transitions).map(({ kind, node }, index) => {
    const { what, age } = KINDS[kind];
    const [value, date] = [textOf(node, "StorageClass"), textOf(node, "Date")];
    const [label, name] = [`Move ${what.toLowerCase()} to the tier`, `tier${index}`];
    const names = new Set([...tiers.map(({ tier }) => tier), value].filter(Boolean));
    return h(
      "div.field-pair.even",
      tiers.length
        ? select(label, { name, value, options: [["", "None"], ...names] })
        : field(label, { name, value, placeholder: "None" }),
      field("After (days)", {
        name: `age${index}`,
        type: "number",
        min: 0,
        value: textOf(node, age),
        placeholder: date && `From ${date.slice(0, 10)} on`,
      }),
    );
  });
}

/** Returns the XML of the transitions, from the values of those inputs. */
export function buildTransitions(transitions, values) {
  return slots(transitions).map(({ kind, node }, index) => {
    const { what, age } = KINDS[kind];
    const [tier, days] = [values[`tier${index}`], values[`age${index}`]];
    const subject = what.toLowerCase();
    if (!tier && days && !node) throw new ApiError(400, `Choose the tier for ${subject}.`);
    if (!tier) return null;
    const when = days ? xml(age, days) : children(node, "Date")[0];
    if (!when) throw new ApiError(400, `Say after how many days ${subject} are moved.`);
    return xml(kind, when, children(node, "NewerNoncurrentVersions"), xml("StorageClass", tier));
  });
}

/** Returns the card that lists the tiers on the tab of a bucket, or null if there are none. */
export function tiersOfBucket(bucket, tiers) {
  if (!tiers.length) return null;
  async function onclick() {
    let progress = await api.post("/tier/run", { bucket });
    while (!progress.is_finished) progress = await api.post("/tier/run", { bucket, join: true });
    const { versions, bytes, failed, problem } = progress;
    toast(`Moved ${plural(versions, "version")} with ${formatBytes(bytes)}.`);
    if (failed) toast(`${plural(failed, "version")} could not be moved: ${problem}`, "danger");
  }
  return card(
    {
      title: "Tiers",
      description: "A transition in a rule moves the data of versions to one of these.",
      actions: may("admin:RunTransitions") && button("Move what is due now", { onclick }),
    },
    tiersTable(tiers),
  );
}

// The form has a line for each transition, and an empty one for a kind that the rule lacks.
function slots(transitions) {
  return Object.keys(KINDS).flatMap((kind) => {
    const nodes = transitions.filter((node) => node.localName === kind);
    return (nodes.length ? nodes : [null]).map((node) => ({ kind, node }));
  });
}
