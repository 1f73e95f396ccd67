// Gets files from the user, by a picker or by drag and drop. Each comes as a `file` with its `path`.

import { h } from "../../lib/dom.js";
import { icon } from "../../ui/icons.js";
import { toast, toastError } from "../../ui/toast.js";

const EMPTY_DIRECTORIES =
  "The browser leaves out empty directories. To upload those, too, drop the directory on this page.";

/** Lets the user choose files, or with `directory` all files in one directory. */
export function pickFiles({ directory = false } = {}) {
  const input = h("input", { type: "file", multiple: true, webkitdirectory: directory });
  return new Promise((resolve) => {
    const withPath = (file) => ({ file, path: file.webkitRelativePath || file.name });
    input.oncancel = () => resolve([]);
    input.onchange = () => {
      if (directory) toast(EMPTY_DIRECTORIES, "info");
      resolve([...input.files].map(withPath));
    };
    input.click();
  });
}

/** Passes files that are dropped on the window to `onFiles`, until `signal` aborts. */
export function acceptDrops(signal, destination, onFiles) {
  const overlay = h("div.drop-overlay", h("p", icon("upload"), "Upload to ", destination));
  let depth = 0; // of the elements that the pointer has entered and not left
  const setDepth = (value) => {
    depth = Math.max(0, value);
    if (depth) document.body.append(overlay);
    else overlay.remove();
  };
  const listen = (type, handler) => {
    const forFiles = (event) => {
      if (!event.dataTransfer.types.includes("Files")) return;
      event.preventDefault();
      handler?.(event);
    };
    addEventListener(type, forFiles, { signal });
  };
  listen("dragenter", () => setDepth(depth + 1));
  listen("dragleave", () => setDepth(depth - 1));
  listen("dragover");
  listen("drop", ({ dataTransfer }) => {
    setDepth(0);
    const items = [...dataTransfer.items].filter(({ kind }) => kind === "file");
    Promise.all(items.map(filesOfItem))
      .then((lists) => onFiles(lists.flat()))
      .catch(toastError);
  });
  signal.addEventListener("abort", () => setDepth(0));
}

// An item can only be read during its event, so this must not wait for anything first.
function filesOfItem(item) {
  const [entry, file] = [item.webkitGetAsEntry(), item.getAsFile()];
  return entry?.isDirectory ? filesOfEntry(entry, entry.name) : [{ file, path: file.name }];
}

async function filesOfEntry(entry, path) {
  if (entry.isFile) return [{ file: await new Promise(entry.file.bind(entry)), path }];
  const [reader, lists] = [entry.createReader(), []];
  for (;;) {
    const batch = await new Promise(reader.readEntries.bind(reader));
    if (!batch.length) break;
    lists.push(
      ...(await Promise.all(batch.map((one) => filesOfEntry(one, `${path}/${one.name}`)))),
    );
  }
  return lists.length ? lists.flat() : [{ file: new Blob(), path: `${path}/` }];
}
