// The objects of a bucket or of a snapshot, one directory and one page at a time.

import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { href, rememberQuery } from "../../lib/router.js";
import { may } from "../../lib/session.js";
import { button, menu } from "../../ui/button.js";
import { checkbox, searchField } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, banner } from "../../ui/layout.js";
import { emptyState, errorState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { hiddenText, timeAgo } from "../../ui/text.js";
import { historyLink } from "../logs/history.js";
import { findSnapshotView } from "../snapshots/browsing.js";
import { BucketView } from "./bucket-view.js";
import { openDetails } from "./details.js";
import { downloadArchive, downloadObject } from "./download.js";
import { entrances } from "./entrances.js";
import { outermost } from "./expansion.js";
import { listObjects, listWithDeleted } from "./listing.js";
import { keyLabel, keyText } from "./names.js";
import { pathSteps } from "./path.js";
import { iconFor } from "./preview.js";
import { findBelow, findInSmallDirectory, MOST_FOLDED } from "./search.js";
import {
  KEY_ORDER,
  listSorted,
  MOST_SORTED,
  ORDERS,
  sortableColumn,
  sortEntries,
  sortMenu,
} from "./sorting.js";

const PAGE_SIZE = 100;

/** Renders the page. The query has the `prefix`, `find`, `below`, `deleted`, `sort`, and an open `key`. */
export async function render({ params: { bucket }, query, signal }) {
  const view = (await findSnapshotView(bucket, signal)) ?? new BucketView(bucket);
  const directory = new Directory(view, query, signal);
  const loading = directory.load();
  // A search of all directories may take long, and shows its own progress and errors.
  const [header] = await Promise.all([view.header(signal), !directory.isSearching && loading]);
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

  constructor(view, { prefix = "", find = "", below, deleted, sort }, signal) {
    // In an address that was written by hand, what follows the last slash is the beginning of a name.
    const end = prefix.lastIndexOf("/") + 1;
    [prefix, find] = [prefix.slice(0, end), prefix.slice(end) + find];
    const { bucket } = view;
    Object.assign(this, { view, bucket, prefix, find, signal, showsDeleted: Boolean(deleted) });
    this.findsBelow = Boolean(below);
    this.order = Object.hasOwn(ORDERS, sort) ? sort : KEY_ORDER;
    this.element = h(
      "div.stack.directory",
      h(
        "div.row.spread",
        pathSteps(view.label, prefix, (one) => this.#link({ prefix: one })),
        h("div.actions", view.directoryActions(this)),
      ),
      h("div", this.#filters(), this.#selection),
      this.#content,
    );
    view.attach(this);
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
          error.status === 403 &&
            this.view.denialHint &&
            banner("neutral", h("p", this.view.denialHint)),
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
    await openDetails(this.view, key, () => this.load());
    if (!this.signal.aborted) this.#remember();
  }

  #remember(key) {
    const below = this.findsBelow ? "1" : "";
    rememberQuery({ prefix: this.prefix, find: this.find, below, ...this.#display, key });
  }

  // The part of the address that other directories inherit.
  get #display() {
    const sort = this.order === KEY_ORDER ? "" : this.order;
    return { deleted: this.showsDeleted ? "1" : "", sort };
  }

  #link(query) {
    return href(`/objects/${this.bucket}`, { ...this.#display, ...query });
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
      const hasHistory = may("admin:GetHistory") && !this.view.isReadOnly;
      return emptyState({ icon: "search", title, action: hasHistory && link });
    }
    if (this.find || this.#cursors.length > 1) {
      const limit = ` With more than ${formatCount(MOST_FOLDED)} of them, it is case-sensitive, unlike “In all directories below”.`;
      const text = `This compares the beginning of the names in this directory.${this.#sorted?.isFolded ? "" : limit}`;
      return emptyState({ icon: "search", title: "No more names match", text });
    }
    return this.view.emptyState(this);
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
    return menu(`Actions for ${keyLabel(this.#relativeName(entry))}`, [
      !isDirectory && { label: "Details", icon: "info", onclick: () => this.open(key) },
      isObject && {
        label: "Download",
        icon: "download",
        onclick: () => downloadObject(bucket, key),
      },
      isDirectory && {
        label: "Download as ZIP",
        icon: "download",
        onclick: () => downloadArchive(bucket, key),
      },
      ...this.view.entryItems(this, entry),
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
    this.#selection.hidden = !chosen.length;
    fill(
      this.#selection,
      h(
        "strong",
        { role: "status" },
        `${formatCount(chosen.length)} of ${formatCount(entries.length)} selected`,
      ),
      button("Download as ZIP", { icon: "download", kind: "small", onclick: download }),
      this.view.selectionButtons(this, items),
      button("Clear the selection", {
        icon: "close",
        iconOnly: true,
        kind: "quiet small",
        onclick: () => this.#select([]),
      }),
    );
  }
}
