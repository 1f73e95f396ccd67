// Shows and edits the tags of an object.

import { fill, h } from "../../lib/dom.js";
import { children, s3, textOf, xml } from "../../lib/s3.js";
import { Shown, unlessMissing } from "../../lib/shown.js";
import { button, whileBusy } from "../../ui/button.js";
import { facts } from "../../ui/layout.js";
import { emptyState, errorBanner } from "../../ui/states.js";
import { toast } from "../../ui/toast.js";
import { findObject } from "./listing.js";
import { keyText } from "./names.js";

/** Returns the tags of a version, by default the current one, as `[name, value]` pairs. */
export async function readTags({ bucket, key, versionId, signal }) {
  const response = await s3("GET", { bucket, key, query: { tagging: "", versionId }, signal });
  const [tagSet] = children(response.xml, "TagSet");
  return children(tagSet, "Tag").map((tag) => [textOf(tag, "Key"), textOf(tag, "Value")]);
}

/** Renders the section for an object that cannot be changed. */
export async function readOnlyTags({ bucket, key, signal }) {
  const pairs = await readTags({ bucket, key, signal });
  if (!pairs.length) return emptyState({ title: "This object has no tags" });
  return facts(pairs.map(([name, value]) => [keyText(name), value && keyText(value)]));
}

/** Renders the section. `changed` renders it again. */
export async function tags({ bucket, key, signal, changed }) {
  // Tags must not go to an object that has replaced the one for which they were written.
  async function read() {
    const object = await findObject(bucket, key, signal);
    return { object, pairs: await readTags({ bucket, key, signal }) };
  }
  const state = await read();
  const essence = ({ object, pairs }) => [object, pairs.toSorted()];
  const problemText = "The object or its tags have changed";
  const shown = new Shown(problemText, state, () => unlessMissing(read()), essence);
  const rows = h("div.tag-rows", state.pairs.map(tagRow));
  const problem = h("div", { role: "alert" });
  const submit = button("Save tags", { type: "submit", kind: "primary" });
  function add() {
    rows.append(tagRow(["", ""]));
    rows.lastChild.firstChild.focus();
  }
  async function save() {
    const pairs = [...rows.children].map(({ children: [name, value] }) => [
      name.value,
      value.value,
    ]);
    const tag = ([name, value]) => xml("Tag", xml("Key", name), xml("Value", value));
    const body = xml("Tagging", xml("TagSet", pairs.map(tag)));
    fill(problem);
    await shown.confirm();
    shown.expect({ ...state, pairs });
    await s3("PUT", { bucket, key, query: { tagging: "" }, body });
    toast("The tags are saved.");
    shown.replace({ ...state, pairs });
  }
  function showError(error) {
    const reload = button("Show the current tags", { icon: "refresh", onclick: changed });
    fill(problem, h("div.stack", errorBanner(error), error.status === 409 && h("div.row", reload)));
  }
  function onsubmit(event) {
    event.preventDefault();
    whileBusy(submit, save, showError);
  }
  return h(
    "form.stack",
    { onsubmit },
    h(
      "p.muted",
      "An object can have up to ten tags. Policies and lifecycle rules can refer to them.",
    ),
    rows,
    problem,
    h("div.row.spread", button("Add a tag", { icon: "plus", onclick: add }), submit),
  );
}

function tagRow([name, value]) {
  const onclick = () => row.remove();
  const row = h(
    "div",
    h("input", {
      value: name,
      required: true,
      maxlength: 128,
      placeholder: "Name",
      "aria-label": "Name of the tag",
    }),
    h("input", { value, maxlength: 256, placeholder: "Value", "aria-label": "Value of the tag" }),
    button("Remove the tag", { icon: "close", iconOnly: true, kind: "quiet", onclick }),
  );
  return row;
}
