// Changes of the cluster. Each is confirmed in a dialog that first shows the server's plan for it.

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { debounce, pollNow } from "../../lib/poll.js";
import { Shown } from "../../lib/shown.js";
import { button } from "../../ui/button.js";
import { formDialog } from "../../ui/dialog.js";
import { formValues } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { errorBanner, loadingState } from "../../ui/states.js";
import { message } from "../../ui/text.js";
import { toast } from "../../ui/toast.js";

/**
 * Opens a form whose button works only while the plan for its current inputs is on display. If the
 * plan has changed by then, the form shows the new one instead of carrying it out.
 *
 * `plan(values)` resolves to the elements that describe the plan, or to null if an input is still
 * empty, or it throws the reason why the change is not possible. The other options are those of
 * `formDialog`, as is the result.
 */
export function planDialog({ inputs, plan, action, ...options }) {
  const [fields, output] = [
    h("div.stack", { hidden: !inputs }, inputs),
    h("div.stack", { "aria-live": "polite" }),
  ];
  let shown;
  async function carryOut(values, signal) {
    await shown.confirm().catch((error) => {
      update();
      throw error;
    });
    return action(values, signal);
  }
  const closed = formDialog({ ...options, body: [fields, output], action: carryOut });
  const confirm = output.closest("form").querySelector("[type=submit]");
  let edits = 0;
  async function update() {
    const asked = edits;
    fill(output, loadingState());
    try {
      const values = formValues(fields);
      const description = await plan(values);
      if (asked !== edits) return;
      shown = new Shown("The plan has changed", description, () => plan(values), wording);
      fill(output, description && h("section.plan", h("h3", "The plan"), description));
      confirm.disabled = !description;
    } catch (error) {
      const again = button("Check again", { icon: "refresh", onclick: update });
      if (asked === edits) fill(output, errorBanner(error, confirm.form), h("div.row", again));
    }
  }
  const updateSoon = debounce(update);
  fields.oninput = () => {
    edits++;
    confirm.disabled = true;
    updateSoon();
  };
  confirm.disabled = true;
  update();
  return closed;
}

// The amounts of data in a plan are estimates, which change all the time on a busy store.
function wording(description) {
  return h("div", description).textContent.replace(/[\d.,]+\s(\wi)?B\b/g, "");
}

/** Runs an operation, reports its success with the text `done`, and updates the page. */
export async function change(path, request, done) {
  await api.post(path, request);
  toast(done);
  pollNow();
}

/** Returns how many losses the store tolerates during a rebuild, and afterwards. */
export function riskNote(during, afterwards) {
  const losses = (count) => (count ? plural(count, "more drive") : "no other drive");
  if (afterwards < 0) {
    return banner(
      "warning",
      "The affected data regains its redundancy when all its lost drives have been replaced.",
    );
  }
  if (during < 0) {
    return banner(
      "warning",
      `The affected data cannot be written until the new drive votes, and can then lose ${losses(afterwards)}.`,
    );
  }
  return banner(
    during ? "info" : "warning",
    `Until the rebuild has ended, the affected data can lose ${losses(during)}; afterwards ${afterwards}.`,
  );
}

/** Returns the banner for a warning of a plan, or null if the text is empty. */
export function warningNote(text) {
  return text ? banner("warning", h("p", message(text))) : null;
}
