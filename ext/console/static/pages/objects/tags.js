// Shows and edits the tags of an object.

import { fill, h } from "../../lib/dom.js";
import { children, s3, textOf, xml } from "../../lib/s3.js";
import { button, whileBusy } from "../../ui/button.js";
import { errorBanner } from "../../ui/states.js";
import { toast } from "../../ui/toast.js";

/** Returns the tags of a version, by default the current one, as `[name, value]` pairs. */
export async function readTags({ bucket, key, versionId, signal }) {
  const response = await s3("GET", { bucket, key, query: { tagging: "", versionId }, signal });
  const [tagSet] = children(response.xml, "TagSet");
  return children(tagSet, "Tag").map((tag) => [textOf(tag, "Key"), textOf(tag, "Value")]);
}

/** Renders the section. */
export async function tags({ bucket, key, signal }) {
  const rows = h("div.tag-rows", (await readTags({ bucket, key, signal })).map(tagRow));
  const problem = h("div", { role: "alert" });
  const submit = button("Save tags", { type: "submit", kind: "primary" });
  function add() {
    rows.append(tagRow(["", ""]));
    rows.lastChild.firstChild.focus();
  }
  async function save() {
    const tag = ({ children: [name, value] }) =>
      xml("Tag", xml("Key", name.value), xml("Value", value.value));
    const body = xml("Tagging", xml("TagSet", [...rows.children].map(tag)));
    fill(problem);
    await s3("PUT", { bucket, key, query: { tagging: "" }, body });
    toast("The tags are saved.");
  }
  function onsubmit(event) {
    event.preventDefault();
    whileBusy(submit, save, (error) => fill(problem, errorBanner(error)));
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
