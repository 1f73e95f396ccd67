// Leads a user who may not list a directory to those below it that are open.

import { fill, h } from "../../lib/dom.js";
import { href, navigate } from "../../lib/router.js";
import { caller } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { formDialog } from "../../ui/dialog.js";
import { field } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { listObjects } from "./listing.js";
import { keyText } from "./names.js";

/** Returns links to the directories that the caller's policies name, and a button for any other. */
export function entrances(bucket, prefix, signal) {
  const links = h("div.stack");
  const link = (directory) =>
    h(
      "a.entry.is-directory",
      { href: href(`/objects/${bucket}`, { prefix: directory }) },
      icon("directory"),
      keyText(directory),
    );
  findOpen(bucket, prefix, signal).then((open) => {
    if (open.length) fill(links, h("p", "You may open these directories:"), open.map(link));
  });
  const other = button("Open a directory", { onclick: () => askForDirectory(bucket) });
  return h("div.stack.entrances", links, other);
}

async function findOpen(bucket, prefix, signal) {
  const below = caller().directories.filter((one) => one !== prefix && one.startsWith(prefix));
  const ifOpen = (directory) =>
    listObjects({ bucket, prefix: directory, delimiter: "/", limit: 1, signal }).then(
      () => directory,
      () => null,
    );
  return (await Promise.all(below.map(ifOpen))).filter(Boolean);
}

function askForDirectory(bucket) {
  return formDialog({
    title: "Open a directory",
    subject: `Bucket ${bucket}`,
    body: field("Directory", { name: "prefix", required: true, placeholder: "home/ann/" }),
    submit: "Open",
    action: ({ prefix }) =>
      navigate(`/objects/${bucket}`, { prefix: prefix.trim().replace(/[^/]$/, "$&/") }),
  });
}
