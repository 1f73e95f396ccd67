// Shows and edits policy documents. The server checks the text while it is being written.

import { api, ApiError } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { debounce } from "../../lib/poll.js";
import { button } from "../../ui/button.js";
import { field, select, textarea } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { errorBanner } from "../../ui/states.js";
import { message } from "../../ui/text.js";
import { findInputProblem, findMissingBucket, findUselessResources } from "./policy-names.js";

const TYPING_SECONDS = 0.8;
const JSON_STRING = /"(?:[^"\\]|\\.)*"/g;
const INPUTS = {
  bucket: ["Bucket", null],
  prefix: ["Prefix (optional)", "All objects", "A directory, such as public/."],
  user: ["User", null],
  account: ["Account of the user", "root"],
};

/** Returns a document for reading. */
export function policyText(document) {
  return h(
    "pre.policy",
    { tabindex: 0, role: "group", "aria-label": "Policy document" },
    indent(document),
  );
}

/**
 * Returns the inputs for a form, whose value `document` is the text. With `bucket`, it is that
 * bucket's policy. Statements can be added from `templates`.
 *
 * Before it saves, the form must call the element's method `requireEdit()`. That throws an ApiError if a
 * template was filled in but not added, or if a document is unchanged, unless it `isNew`.
 */
export function policyEditor({ document = "", bucket = "", templates, isNew }) {
  const verdict = h("div", { role: "status" });
  async function check() {
    const text = input.value;
    if (!text.trim()) return fill(verdict);
    const content = await api
      .post("/policy/validate", { document: text, bucket })
      .then((result) => describe(result, text), errorBanner);
    if (text === input.value) fill(verdict, content);
  }
  function add(statements) {
    try {
      const policy = { Version: "2012-10-17", ...parseWhole(input.value.trim() || "{}") };
      policy.Statement = [policy.Statement ?? [], statements].flat();
      input.value = JSON.stringify(policy, null, 2);
      input.scrollTop = input.scrollHeight;
    } catch {
      // The check explains why the text is no policy yet.
    }
    return check();
  }
  const editor = textarea("Policy document", {
    name: "document",
    required: true,
    rows: 18,
    wrap: "off",
    value: indent(document),
    placeholder: "Add a template, or paste a policy in the language of AWS IAM.",
    oninput: debounce(check, TYPING_SECONDS),
  });
  const input = editor.querySelector("textarea");
  const original = input.value;
  const form = templateForm(templates, bucket, add);
  function requireEdit() {
    if (form.isPending()) {
      const advice = "Choose “Add to the policy”, or empty its fields.";
      throw new ApiError(400, `The template is not part of the policy yet. ${advice}`);
    }
    if (!isNew && input.value === original) {
      const advice = "To use a template, choose “Add to the policy” first.";
      throw new ApiError(400, `The policy is unchanged, so there is nothing to save. ${advice}`);
    }
  }
  check();
  const element = h("div.policy-editor", form, h("div.stack", editor, verdict));
  return Object.assign(element, { requireEdit });
}

function templateForm(templates, bucket, add) {
  const inputs = h("div.stack", { oninput: () => (isEdited = true) });
  const problem = h("div", { role: "status" });
  let template;
  let isEdited = false; // since the template was last added
  const isPending = () =>
    isEdited && [...inputs.querySelectorAll("input")].some(({ value }) => value.trim());
  function choose(index) {
    fill(problem);
    template = templates[index];
    const input = (key) => {
      const [label, placeholder, hint] = INPUTS[key];
      return field(label, { "data-key": key, placeholder, hint });
    };
    fill(inputs, template.inputs.map(input));
  }
  async function onclick() {
    const entries = [...inputs.querySelectorAll("input")].map(({ dataset, value }) => [
      dataset.key,
      value.trim(),
    ]);
    const { statements } = template;
    const typed = Object.fromEntries(entries);
    const mistake =
      entries.map(([key, value]) => findInputProblem(key, value)).find(Boolean) ??
      (await findMissingBucket(typed.bucket));
    fill(problem, mistake && banner("danger", h("p", mistake)));
    if (mistake) return;
    isEdited = false;
    const values = { bucket, ...typed };
    // Without the slash, "public" would also grant "public-internal/".
    values.prefix &&= values.prefix.replace(/[^/*]$/, "$&/");
    return add(statements(values));
  }
  // Enter would otherwise save the policy without the statements that the user has just described.
  function onkeydown(event) {
    if (event.key !== "Enter" || !event.target.matches("input")) return;
    event.preventDefault();
    onclick();
  }
  choose(0);
  const options = templates.map(({ label }, index) => [index, label]);
  const element = h(
    "div.stack.templates",
    { onkeydown },
    select("Template", { options, onchange: ({ target }) => choose(target.value) }),
    inputs,
    button("Add to the policy", { icon: "plus", onclick }),
    problem,
  );
  return Object.assign(element, { isPending });
}

function describe({ error, without_effect: unknown, is_public: isPublic }, text) {
  if (error) return banner("danger", h("p", message(error)));
  const useless = findUselessResources(text);
  const warnings = [
    useless.length &&
      `No bucket can have such a name, so these match nothing: ${useless.join(", ")}.`,
    isPublic && "This policy makes the bucket public: it allows requests without credentials.",
    unknown.length && `These actions do not exist, and have no effect: ${unknown.join(", ")}.`,
  ].filter(Boolean);
  if (!warnings.length) return banner("ok", h("p", "The policy is valid."));
  return banner(
    "warning",
    warnings.map((warning) => h("p", warning)),
  );
}

function indent(document) {
  try {
    return JSON.stringify(parseWhole(document), null, 2);
  } catch {
    return document;
  }
}

// JSON.parse keeps only the last value of a repeated name, and so could drop a restriction.
function parseWhole(text) {
  const value = JSON.parse(text);
  const countStrings = (json) => json.match(JSON_STRING)?.length;
  if (countStrings(text) !== countStrings(JSON.stringify(value))) {
    throw new SyntaxError("A name is given twice.");
  }
  return value;
}
