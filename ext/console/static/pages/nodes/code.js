// Changing the erasure code of the store.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { checkbox, field } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { outlookTable } from "./forecast.js";
import { change, planDialog, warningNote } from "./plan-dialog.js";

/** Opens the dialog that plans and begins a change of the code. `suggested` is filled in. */
export function changeCode(suggested = "") {
  const toRequest = ({ code, force }) => ({ code: code.trim(), force: Boolean(force) });
  return planDialog({
    title: "Change the erasure code",
    inputs: [
      field("Code", {
        name: "code",
        value: suggested,
        hint: "Data shards + parity shards, such as 4+2",
      }),
      checkbox("Accept that the store survives fewer failures", { name: "force" }),
    ],
    async plan(values) {
      if (!values.code.trim()) return null;
      const plan = await api.post("/layout/code/plan", toRequest(values));
      return [
        outlookTable([
          [`Now (${plan.code_before})`, plan.before],
          ["On the way", plan.on_the_way],
          [`Afterwards (${plan.code})`, plan.after],
        ]),
        h("p", `Up to ${formatBytes(plan.rewritten_bytes)} will be rewritten while clients work.`),
        ...plan.warnings.map(warningNote),
      ];
    },
    submit: "Change the code",
    action: (values) => change("/layout/code", toRequest(values), "The code is being changed."),
  });
}

/** Returns the banner that advises a safer or cheaper code, or null. */
export function codeAdviceBanner({ code_advice: advice }) {
  if (!advice) return null;
  const { code, benefit } = advice;
  return banner(
    "info",
    h(
      "p",
      `With the code ${code}, the store would ${benefit}: `,
      h("code", `storectl layout code ${code}`),
    ),
    may("admin:ChangeCode") &&
      button(`Change to ${code}…`, { kind: "small", onclick: () => changeCode(code) }),
  );
}
