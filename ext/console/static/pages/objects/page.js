// The objects of a bucket, one directory and one page at a time.

import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { href, navigate, rememberQuery } from "../../lib/router.js";
import { s3 } from "../../lib/s3.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { formDialog } from "../../ui/dialog.js";
import { checkbox, field, searchField } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, banner } from "../../ui/layout.js";
import { emptyState, errorState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { hiddenText, timeAgo } from "../../ui/text.js";
import { bucketHeader } from "../buckets/header.js";
import { historyLink } from "../logs/history.js";
import { openDetails } from "./details.js";
import { downloadArchive, downloadObject } from "./download.js";
import { entrances } from "./entrances.js";
import { outermost } from "./expansion.js";
import { acceptDrops, pickFiles } from "./files.js";
import { listObjects, listWithDeleted } from "./listing.js";
import { keyLabel, keyText, requireNoDots } from "./names.js";
import { checkNullVersion } from "./null-version.js";
import { pathSteps } from "./path.js";
import { iconFor } from "./preview.js";
import { openRelocation } from "./relocation-dialog.js";
import { confirmRemoval } from "./removal-dialog.js";
import { openRewind } from "./rewind.js";
import { findBelow, findInSmallDirectory, MOST_FOLDED } from "./search.js";
import { openShareDialog } from "./share.js";
import {
  KEY_ORDER,
  listSorted,
  MOST_SORTED,
  ORDERS,
  sortableColumn,
  sortEntries,
  sortMenu,
} from "./sorting.js";
import { enqueueUploads, uploadEvents } from "./uploads.js";

const PAGE_SIZE = 100;
const UPLOAD_RELOAD_MS = 700;

/** Renders the page. The query has the `prefix`, `find`, `below`, `deleted`, `sort`, and an open `key`. */
export async function render({ params: { bucket }, query, signal }) {
  const directory = new Directory(bucket, query, signal);
  const loading = directory.load();
  // A search of all directories may take long, and shows its own progress and errors.
  const [header] = await Promise.all([
    bucketHeader(bucket, "objects", signal),
    !directory.isSearching && loading,
  ]);
  if (query.key) setTimeout(() => signal.aborted || directory.open(query.key));
  return [header, directory.element];
}

class Directory {
  #cursors = [null]; // of the pages up to the current one
  #page = { entries: [], next: null };
  #sorted = null; // the whole directory, or all its matches, unless S3 gives the pages
  #selected = new Set();
  #loading = new AbortController();
  #content = h("div.stack");
  #selection = h("div.selection", { hidden: true });

  constructor(bucket, { prefix = "", find = "", below, deleted, sort }, signal) {
    // In an address that was written by hand, what follows the last slash is the beginning of a name.
    const end = prefix.lastIndexOf("/") + 1;
    [prefix, find] = [prefix.slice(0, end), prefix.slice(end) + find];
    Object.assign(this, { bucket, prefix, find, signal, showsDeleted: Boolean(deleted) });
    this.findsBelow = Boolean(below);
    this.order = Object.hasOwn(ORDERS, sort) ? sort : KEY_ORDER;
    this.element = h(
      "div.stack.directory",
      h(
        "div.row.spread",
        pathSteps(bucket, prefix, (one) => this.#link({ prefix: one })),
        this.#actions(),
      ),
      h("div", this.#filters(), this.#selection),
      this.#content,
    );
    acceptDrops(signal, keyText(`${bucket}/${prefix}`), (files) => this.#upload(files));
    this.#reloadAfterUploads();
  }

  /** Whether the entries are the matches in all directories below. */
  get isSearching() {
    return this.findsBelow && this.find !== "";
  }

  /** Reads and shows the current page. With `isTurn`, a sorted directory is not read again. */
  async load({ isTurn } = {}) {
    if (!isTurn) this.#sorted = null;
    this.#loading.abort();
    this.#loading = new AbortController();
    const signal = AbortSignal.any([this.signal, this.#loading.signal]);
    try {
      this.#page = await this.#readPage(signal);
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "NoSuchBucket" && !this.element.isConnected && !this.isSearching)
        throw error;
      this.#select([]);
      return fill(
        this.#content,
        h(
          "div.card",
          errorState(error, () => this.load()),
          error.status === 403 && entrances(this.bucket, this.prefix, signal),
        ),
      );
    }
    this.#show(() => this.#pager());
  }

  #show(footer) {
    // An empty object that is named like the directory only keeps the directory in existence.
    const isShown = ({ key, size }) => key !== this.prefix || size > 0;
    this.#page.entries = this.#page.entries.filter(isShown);
    fill(this.#content, this.#partialNote(), this.#table(), footer());
    this.#select(this.#page.entries.map(({ key }) => key).filter((key) => this.#selected.has(key)));
  }

  async #readPage(signal) {
    const list = this.showsDeleted ? listWithDeleted : listObjects;
    const cursor = this.#cursors.at(-1);
    if (this.isSearching) return this.#search(cursor, signal);
    const { bucket, prefix, find: text, order } = this;
    const isOffset = cursor === null || Number.isInteger(cursor); // and not a position in S3's listing
    if (text && !this.#sorted && isOffset) {
      const found = await findInSmallDirectory(list, { bucket, prefix, text, signal });
      this.#sorted = found && { entries: sortEntries(found, order), isFolded: true };
    }
    const query = { bucket, prefix: prefix + text, delimiter: "/", signal };
    if (order === KEY_ORDER && !this.#sorted && !Number.isInteger(cursor))
      return list({ ...query, limit: PAGE_SIZE, cursor });
    const { entries } = (this.#sorted ??= await listSorted(list, query, order));
    const [start, end] = [cursor ?? 0, (cursor ?? 0) + PAGE_SIZE];
    return { entries: entries.slice(start, end), next: end < entries.length ? end : null };
  }

  // The table is drawn again only for new matches, so that its menus stay open meanwhile.
  #search(cursor, signal) {
    const { bucket, prefix, find: text, showsDeleted: withDeleted } = this;
    let [isWanted, shown] = [true, 0];
    const progress = h("p.muted.small", { role: "status" }, "Searching…");
    const stop = button("Stop", { kind: "small", onclick: () => (isWanted = false) });
    const footer = h("div.row.spread", progress, stop);
    this.#select([]);
    fill(this.#content, footer);
    const query = { bucket, prefix, text, withDeleted, cursor, limit: PAGE_SIZE, signal };
    return findBelow(query, ({ entries, scanned }) => {
      progress.textContent = `Searching… ${plural(scanned, "key")} so far`;
      if (entries.length > shown) {
        [this.#page, shown] = [{ entries: [...entries] }, entries.length];
        this.#show(() => footer);
      }
      return isWanted;
    });
  }

  #partialNote() {
    const text = `Only the first ${formatCount(MOST_SORTED)} names of this directory are sorted.`;
    const advice =
      "Find names by their beginning to sort others. Usage shows the largest objects of all.";
    return this.#sorted?.isPartial && banner("warning", h("p", `${text} ${advice}`));
  }

  async #sortBy(order) {
    [this.order, this.#cursors] = [order, [null]];
    this.#remember();
    await this.load();
    this.#content.querySelector("[aria-sort] button")?.focus({ preventScroll: true });
  }

  /** Opens the details of an object. */
  async open(key) {
    this.#remember(key);
    await openDetails(this.bucket, key, () => this.load());
    if (!this.signal.aborted) this.#remember();
  }

  #remember(key) {
    const below = this.findsBelow ? "1" : "";
    rememberQuery({ prefix: this.prefix, find: this.find, below, ...this.#view, key });
  }

  // The part of the address that other directories inherit.
  get #view() {
    const sort = this.order === KEY_ORDER ? "" : this.order;
    return { deleted: this.showsDeleted ? "1" : "", sort };
  }

  #link(query) {
    return href(`/objects/${this.bucket}`, { ...this.#view, ...query });
  }

  #actions() {
    const { bucket, prefix } = this;
    const pick = (options) => async () => this.#upload(await pickFiles(options));
    return h(
      "div.actions",
      button("Upload files", { icon: "upload", kind: "primary", onclick: pick() }),
      button("Upload directory", { icon: "directory", onclick: pick({ directory: true }) }),
      menu(
        "More actions for this directory",
        [
          { label: "New directory", icon: "plus", onclick: () => this.#createDirectory() },
          {
            label: "Download as ZIP",
            icon: "download",
            onclick: () => downloadArchive(bucket, prefix),
          },
          {
            label: "What takes the space",
            icon: "overview",
            onclick: () => navigate(`/buckets/${bucket}/usage`, { prefix }),
          },
          may("admin:GetHistory") && {
            label: "Who deleted what",
            icon: "logs",
            onclick: () => (location.hash = historyLink(bucket, prefix)),
          },
          this.#rewindItem(prefix),
          { label: "Refresh", icon: "refresh", onclick: () => this.load() },
        ],
        { icon: "more", iconOnly: true },
      ),
    );
  }

  #filters() {
    const restart = () => {
      if (this.signal.aborted) return;
      this.#cursors = [null];
      this.#remember();
      this.load();
    };
    const restartSoon = debounce(restart);
    const oninput = ({ target }) => {
      this.find = target.value.trim();
      restartSoon();
    };
    const onchange = ({ target }) => {
      this.showsDeleted = target.checked;
      restart();
    };
    const label = () =>
      this.findsBelow ? "Find keys that contain…" : "Find names that begin with…";
    const search = searchField(label(), { value: this.find, oninput });
    const onScopeChange = ({ target }) => {
      this.findsBelow = target.checked;
      const input = search.querySelector("input");
      input.placeholder = input.ariaLabel = label();
      restart();
    };
    return h(
      "div.row.spread",
      search,
      checkbox("In all directories below", { checked: this.findsBelow, onchange: onScopeChange }),
      checkbox("Show deleted objects", { checked: this.showsDeleted, onchange }),
      sortMenu((order) => this.#sortBy(order)),
    );
  }

  #table() {
    const { entries } = this.#page;
    const selectAll = ({ target }) =>
      this.#select(target.checked ? entries.map(({ key }) => key) : []);
    const all = h("input", { type: "checkbox", "aria-label": "Select all", onchange: selectAll });
    const sortable = (title) =>
      this.isSearching
        ? { title }
        : sortableColumn(title, this.order, (order) => this.#sortBy(order));
    return table({
      label: "Objects",
      rows: entries,
      empty: h("div.card", this.#emptyState()),
      columns: [
        {
          title: "Select",
          actions: true,
          header: [all, hiddenText("Select")],
          cell: (entry) => this.#box(entry),
        },
        { ...sortable("Name"), wide: true, cell: (entry) => this.#name(entry) },
        {
          ...sortable("Size"),
          numeric: true,
          cell: ({ size }) => size != null && formatBytes(size),
        },
        {
          ...sortable("Modified"),
          numeric: true,
          cell: ({ modified }) => modified && timeAgo(modified),
        },
        { title: "Actions", actions: true, cell: (entry) => this.#menu(entry) },
      ],
    });
  }

  #emptyState() {
    if (this.isSearching) {
      const title = this.#page.next ? "The search was stopped" : "No more keys match";
      const link = h("a", { href: historyLink(this.bucket, this.prefix) }, "See what was deleted");
      return emptyState({ icon: "search", title, action: may("admin:GetHistory") && link });
    }
    if (this.find || this.#cursors.length > 1) {
      const limit = ` With more than ${formatCount(MOST_FOLDED)} of them, it is case-sensitive, unlike “In all directories below”.`;
      const text = `This compares the beginning of the names in this directory.${this.#sorted?.isFolded ? "" : limit}`;
      return emptyState({ icon: "search", title: "No more names match", text });
    }
    return emptyState({
      icon: "upload",
      tone: "info",
      title: this.prefix ? "This directory is empty" : "This bucket is empty",
      text: "Drop files or directories of any size here to upload them.",
    });
  }

  #relativeName({ key, isDirectory }) {
    return key.slice(this.prefix.length, isDirectory ? -1 : undefined);
  }

  #box(entry) {
    const onchange = ({ target }) => {
      this.#selected[target.checked ? "add" : "delete"](entry.key);
      this.#select([...this.#selected]);
    };
    const label = `Select ${keyLabel(this.#relativeName(entry))}`;
    return h("input", { type: "checkbox", "aria-label": label, onchange });
  }

  #name(entry) {
    const { key, isDirectory } = entry;
    const onclick = (event) => {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      this.open(key);
    };
    const link = isDirectory
      ? { href: this.#link({ prefix: key }), class: "is-directory" }
      : { href: this.#link({ prefix: this.prefix, key }), onclick };
    return h(
      "a.entry",
      link,
      icon(isDirectory ? "directory" : iconFor(key)),
      keyText(this.#relativeName(entry)),
      isDirectory && hiddenText(" (directory)"),
      entry.isDeleted && badge("neutral", "Deleted"),
    );
  }

  #menu(entry) {
    const { bucket } = this;
    const { key, isDirectory } = entry;
    const isObject = !isDirectory && !entry.isDeleted;
    const relocate = (label, icon) =>
      this.#canRelocate(entry) && { label, icon, onclick: () => this.#relocate(label, [entry]) };
    return menu(`Actions for ${keyLabel(this.#relativeName(entry))}`, [
      !isDirectory && { label: "Details", icon: "info", onclick: () => this.open(key) },
      isObject && {
        label: "Download",
        icon: "download",
        onclick: () => downloadObject(bucket, key),
      },
      isObject && { label: "Share", icon: "link", onclick: () => openShareDialog(bucket, key) },
      isDirectory && {
        label: "Download as ZIP",
        icon: "download",
        onclick: () => downloadArchive(bucket, key),
      },
      relocate("Rename", "edit"),
      relocate("Move", "move"),
      relocate("Copy", "copy"),
      isDirectory && this.#rewindItem(key),
      { label: "Delete", icon: "trash", kind: "danger", onclick: () => this.#remove([entry]) },
    ]);
  }

  #pager() {
    const { entries, next } = this.#page;
    const number = this.#cursors.length;
    const counts = [
      [entries.filter((entry) => entry.isDirectory).length, "directory", "directories"],
      [entries.filter((entry) => !entry.isDirectory).length, "object"],
    ];
    const summary = counts
      .filter(([count]) => count)
      .map((count) => plural(...count))
      .join(" and ");
    if (number === 1 && !next) return h("p.muted.small", { role: "status" }, summary);
    const turn = (label, cursors, disabled) => {
      const onclick = async () => {
        this.#cursors = cursors;
        await this.load({ isTurn: true });
        const buttons = [...this.#content.querySelectorAll(".pager button:enabled")];
        (buttons.find((one) => one.textContent === label) ?? buttons[0])?.focus({
          preventScroll: true,
        });
        this.element.scrollIntoView({ block: "start" });
      };
      return button(label, { disabled, onclick });
    };
    return h(
      "nav.pager.row.spread",
      { "aria-label": "Pages" },
      h(
        "p.muted.small",
        { role: "status" },
        `Page ${formatCount(number)}: ${summary || "nothing"}`,
      ),
      h(
        "div.actions",
        turn("Previous", this.#cursors.slice(0, -1), number === 1),
        turn("Next", [...this.#cursors, next], !next),
      ),
    );
  }

  #select(keys) {
    this.#selected = new Set(keys);
    const { entries } = this.#page;
    const chosen = entries.filter(({ key }) => this.#selected.has(key));
    const [all, ...boxes] = this.#content.querySelectorAll("input[type=checkbox]");
    boxes.forEach((box, index) => (box.checked = this.#selected.has(entries[index]?.key)));
    if (all) {
      all.checked = chosen.length === entries.length;
      all.indeterminate = chosen.length > 0 && !all.checked;
    }
    const items = outermost(chosen);
    const names = items.map(({ key }) => key.slice(this.prefix.length));
    const download = () => downloadArchive(this.bucket, this.prefix, names);
    const movable = items.filter((entry) => this.#canRelocate(entry));
    const relocate = (label, icon) =>
      movable.length > 0 &&
      button(label, { icon, kind: "small", onclick: () => this.#relocate(label, movable) });
    this.#selection.hidden = !chosen.length;
    fill(
      this.#selection,
      h(
        "strong",
        { role: "status" },
        `${formatCount(chosen.length)} of ${formatCount(entries.length)} selected`,
      ),
      button("Download as ZIP", { icon: "download", kind: "small", onclick: download }),
      relocate("Move", "move"),
      relocate("Copy", "copy"),
      button("Delete", {
        icon: "trash",
        kind: "small danger",
        onclick: () => this.#remove(items),
      }),
      button("Clear the selection", {
        icon: "close",
        iconOnly: true,
        kind: "quiet small",
        onclick: () => this.#select([]),
      }),
    );
  }

  // An object that is named like the directory has no name of its own, and moves only with it.
  #canRelocate({ key, isDirectory, isDeleted }) {
    return !isDeleted && (isDirectory || !key.endsWith("/"));
  }

  async #relocate(verb, entries) {
    await openRelocation(verb, this.bucket, entries);
    await this.load();
  }

  #rewindItem(prefix) {
    const onclick = async () => {
      await openRewind(this.bucket, prefix);
      await this.load();
    };
    return may("admin:RewindBucket") && { label: "Rewind", icon: "history", onclick };
  }

  async #remove(entries) {
    await confirmRemoval(this.bucket, entries);
    await this.load(); // even a cancelled removal may have deleted some objects
  }

  #upload(files) {
    enqueueUploads(this.bucket, this.prefix, files);
  }

  #reloadAfterUploads() {
    let timer = null;
    const reload = () => {
      timer = null;
      this.load();
    };
    const onStored = ({ detail: { bucket, key } }) => {
      if (bucket !== this.bucket || !key.startsWith(this.prefix)) return;
      timer ??= setTimeout(reload, UPLOAD_RELOAD_MS);
    };
    uploadEvents.addEventListener("stored", onStored, { signal: this.signal });
  }

  #createDirectory() {
    const hint = "S3 has no directories. This stores an empty object whose key ends with a slash.";
    return formDialog({
      title: "New directory",
      subject: ["In ", keyText(`${this.bucket}/${this.prefix}`)],
      body: field("Name", { name: "name", required: true, hint }),
      submit: "Create",
      action: async ({ name }, signal) => {
        requireNoDots(name);
        const key = `${this.prefix}${name.replace(/\/$/, "")}/`;
        await checkNullVersion(this.bucket, key, signal);
        const headers = { "If-None-Match": "*" }; // an object with this key may hold data
        await s3("PUT", { bucket: this.bucket, key, headers, body: new Blob() }).catch((error) => {
          if (error.status !== 412) throw error;
        });
        navigate(`/objects/${this.bucket}`, { prefix: key });
      },
    });
  }
}
