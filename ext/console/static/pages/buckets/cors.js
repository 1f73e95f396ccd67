// The CORS rules of a bucket, which let the scripts of other websites use it.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { children, textOf, xml } from "../../lib/s3.js";
import { checkbox, field, words } from "../../ui/form.js";
import { badge } from "../../ui/layout.js";
import { canMatch, explainMismatch } from "./origins.js";
import { rulesCard } from "./rules.js";

const METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/** Returns the card. */
export async function corsCard(bucket, signal) {
  const origins = await api.get("/buckets/default-origins", {}, { signal }).catch(() => null);
  const otherwise = describeDefault(origins);
  return rulesCard(bucket, signal, {
    title: "Cross-origin requests (CORS)",
    description:
      "Lets scripts on other websites send requests to this bucket. They still need permission.",
    setting: "cors",
    root: "CORSConfiguration",
    element: "CORSRule",
    empty: `There are no rules, so ${otherwise}.`,
    removal: `It stops applying at once. If no rule is left, ${otherwise}.`,
    columns: [
      { title: "Origins", wide: true, cell: originsCell },
      { title: "Methods", cell: (rule) => list(rule, "AllowedMethod") },
      { title: "Headers", cell: (rule) => list(rule, "AllowedHeader") },
    ],
    form,
    build,
  });
}

function describeDefault(origins) {
  if (!origins) return "the node's default applies, which could not be read";
  if (!origins.length) return "browsers do not let such scripts read the answers";
  const allowed = origins.includes("*") ? "all websites" : origins.join(", ");
  return `this node allows the scripts of ${allowed}`;
}

function originsCell(rule) {
  return children(rule, "AllowedOrigin").map(({ textContent: origin }) =>
    h("p", origin, !canMatch(origin) && [" ", badge("warning", "Never matches")]),
  );
}

function list(rule, name) {
  return children(rule, name)
    .map((node) => node.textContent)
    .join(", ");
}

function form(rule) {
  const input = (label, name, usual, more) =>
    field(label, { name, value: rule ? list(rule, name) : usual, ...more });
  const methods = rule ? list(rule, "AllowedMethod") : "GET, HEAD";
  const method = (name) => checkbox(name, { name, checked: methods.includes(name) });
  return [
    input("Origins", "AllowedOrigin", "", {
      required: true,
      placeholder: "https://app.example.com",
      hint: "Separate several with commas. An asterisk matches anything.",
    }),
    h("fieldset.choices", h("legend", "Methods"), h("div.row", METHODS.map(method))),
    input("Headers that scripts may send", "AllowedHeader", "*"),
    input("Headers that scripts may read", "ExposeHeader", "ETag", {
      hint: "Multipart uploads need the ETag.",
    }),
    input("Seconds for which browsers remember the rule", "MaxAgeSeconds", "3600", {
      type: "number",
      min: 0,
    }),
  ];
}

function build(values, rule) {
  const useless = words(values.AllowedOrigin).find((origin) => !canMatch(origin));
  if (useless) throw new ApiError(400, explainMismatch(useless));
  const each = (name) => words(values[name]).map((value) => xml(name, value));
  const methods = METHODS.filter((name) => values[name]).map((name) => xml("AllowedMethod", name));
  if (!methods.length) throw new ApiError(400, "Choose at least one method.");
  const lists = ["AllowedOrigin", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"].flatMap(each);
  return xml("CORSRule", xml("ID", textOf(rule, "ID")), methods, lists);
}
