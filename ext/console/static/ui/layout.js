// The building blocks of a page. A tone is "ok", "info", "warning", "danger" or "neutral".

import { h } from "../lib/dom.js";
import { icon } from "./icons.js";

/** Returns the heading of a page. `crumbs` are the pages above it, each with `label` and `href`. */
export function pageHeader({ title, crumbs = [], description, actions }) {
  const links = crumbs.map(({ label, href }) => h("li", h("a", { href }, label)));
  return h(
    "div.page-header",
    h(
      "div.page-title",
      links.length > 0 && h("nav.crumbs", { "aria-label": "Breadcrumb" }, h("ol", links)),
      h("h1", title),
      description && h("p.muted", description),
    ),
    actions && h("div.actions", actions),
  );
}

/** Returns a box with an optional heading. A table that is a direct child reaches to its edges. */
export function card({ title, description, actions, kind } = {}, ...children) {
  const heading = h("div", h("h2", title), description && h("p.muted", description));
  return h(
    "section.card",
    { class: kind },
    title && h("div.card-header", heading, actions && h("div.actions", actions)),
    children,
  );
}

/** Returns links to the sections of a page. A tab has `label`, `href` and `isCurrent`. */
export function tabs(label, items) {
  const link = (tab) =>
    h("a", { href: tab.href, "aria-current": tab.isCurrent ? "page" : null }, tab.label);
  return h("nav.tabs", { "aria-label": label }, items.filter(Boolean).map(link));
}

/** Returns a list of `[name, value]` pairs. Pairs that are false are left out. */
export function facts(pairs) {
  const row = ([name, value]) => h("div", h("dt", name), h("dd", value));
  return h("dl.facts", pairs.filter(Boolean).map(row));
}

/** Returns a large figure with its label, and further lines of detail. */
export function stat(label, value, ...details) {
  return h("div.stat", h("p.stat-label", label), h("p.stat-value", value), details);
}

/** Returns a short label for a state. */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, text);
}

/** Returns a message that stands out from the page. */
export function banner(tone, ...children) {
  return h(`div.banner.${tone}`, icon(tone === "neutral" ? "info" : tone), h("div", children));
}

/** Returns a bar that is filled to a fraction from 0 to 1. Null means progress of unknown extent. */
export function meter(fraction, { label, tone = "info", role = "meter" }) {
  const percent = fraction == null ? null : Math.min(100, Math.max(0, fraction * 100));
  return h(
    `div.meter.${tone}`,
    {
      role: percent == null ? "progressbar" : role,
      class: percent == null && "indeterminate",
      "aria-label": label,
      "aria-valuenow": percent?.toFixed(0),
    },
    h("div", { style: percent == null ? null : { width: `${percent}%` } }),
  );
}

/** Returns the tone for a meter that shows which fraction of some space is used. */
export function usageTone(fraction, usual = "info") {
  return fraction >= 0.95 ? "danger" : fraction >= 0.85 ? "warning" : usual;
}
