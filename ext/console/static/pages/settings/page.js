// The settings in force on each node, the checks of `storectl doctor`, and the gRPC listeners.

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { foldText } from "../../lib/format.js";
import { href, navigate, refresh } from "../../lib/router.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { checkbox, formValues, searchField, select } from "../../ui/form.js";
import { badge, card, pageHeader, tabs } from "../../ui/layout.js";
import { emptyState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { message, silentNodesNote } from "../../ui/text.js";

const SEVERITIES = {
  error: ["danger", "Error"],
  warning: ["warning", "Warning"],
  ok: ["ok", "Passed"],
};

const VIEWS = [
  { view: "", label: "In force", action: "admin:GetSettings", show: settings },
  { view: "checks", label: "Checks", action: "admin:GetDiagnosis", show: checks },
  { view: "grpc", label: "gRPC", action: "admin:GetGrpcStatus", show: grpcListeners },
];

export async function render({ query, signal }) {
  const current = VIEWS.find(({ view }) => view === query.view) ?? VIEWS[0];
  const offered = VIEWS.filter(({ action }) => may(action));
  const content = await current.show(signal, query.node);
  const description =
    "Settings come from each node's configuration file, environment and flags. Secrets are never shown.";
  return [
    pageHeader({
      title: "Settings",
      description,
      actions: current !== VIEWS[0] && button("Check again", { icon: "refresh", onclick: refresh }),
    }),
    offered.length > 1 &&
      tabs(
        "Views",
        offered.map(({ view, label }) => ({
          label,
          href: href("/settings", view ? { view } : {}),
          isCurrent: view === current.view,
        })),
      ),
    content,
  ];
}

async function settings(signal, chosen) {
  const { nodes, unreachable } = await api.get("/settings", {}, { signal });
  const node = nodes.find((one) => one.node_name === chosen) ?? nodes[0];
  const output = h("div.stack");
  const update = () => fill(output, sections(node, nodes, formValues(filters)));
  const filters = h(
    "div.log-filters",
    { role: "search" },
    searchField("Search the settings", { name: "text", oninput: update }),
    nodes.length > 1 &&
      select("Node", {
        options: nodes.map((one) => one.node_name),
        value: node.node_name,
        onchange: (event) => navigate("/settings", { node: event.target.value }),
      }),
    checkbox("Only those that are not the default", { name: "changed", onchange: update }),
  );
  update();
  return [filters, silentNodesNote(unreachable), output];
}

function sections(node, nodes, { text, changed }) {
  const matches = (setting) =>
    foldText(`${setting.name} ${setting.description}`).includes(foldText(text)) &&
    !(changed && setting.value === setting.default);
  const groups = Map.groupBy(
    node.settings.filter(matches),
    (setting) => setting.name.split(".")[0],
  );
  if (!groups.size) return card({}, emptyState({ icon: "search", title: "No setting matches" }));
  return [...groups].map(([name, group]) =>
    card(
      { title: h("span.mono", `[${name}]`) },
      h(
        "dl.settings",
        group.map((setting) => settingRow(setting, nodes)),
      ),
    ),
  );
}

function settingRow(setting, nodes) {
  const valueOn = (node) => node.settings.find((one) => one.name === setting.name)?.value;
  const isChanged = setting.value !== setting.default;
  return h(
    "div",
    h("dt", h("strong.mono", setting.name), h("span.hint", message(setting.description))),
    h(
      "dd",
      h(
        "div.row",
        h("span.mono", { class: isChanged ? "toned info" : "" }, setting.value),
        nodes.some((node) => valueOn(node) !== setting.value) &&
          badge("neutral", "Differs between nodes"),
      ),
      h(
        "span.hint",
        [
          isChanged && `The default is ${setting.default}.`,
          setting.is_reloadable && "SIGHUP reloads it.",
        ]
          .filter(Boolean)
          .join(" "),
      ),
    ),
  );
}

async function checks(signal) {
  const { findings } = await api.get("/diagnosis", {}, { signal });
  const rank = (finding) => Object.keys(SEVERITIES).indexOf(finding.severity);
  const columns = [
    { title: "Check", cell: (finding) => h("strong", finding.check) },
    { title: "Result", cell: (finding) => badge(...SEVERITIES[finding.severity]) },
    { title: "Node", cell: (finding) => finding.node_name || "All" },
    { title: "Finding", wide: true, cell: (finding) => message(finding.message) },
  ];
  return card(
    {},
    table({ label: "Checks", columns, rows: findings.toSorted((a, b) => rank(a) - rank(b)) }),
  );
}

async function grpcListeners(signal) {
  const { listeners, others } = await api.get("/grpc", {}, { signal });
  const ended = (listener) =>
    Object.entries(listener.calls)
      .map(([code, count]) => `${count} ${code}`)
      .join(", ");
  const columns = [
    { title: "Node", cell: (listener) => h("strong", listener.node_name) },
    { title: "Address on that node", cell: (listener) => h("span.mono", listener.url) },
    { title: "Open calls", numeric: true, cell: (listener) => `${listener.calls_in_flight}` },
    { title: "Calls since the start", wide: true, cell: (listener) => ended(listener) || "None" },
  ];
  return [
    card({}, table({ label: "gRPC listeners", columns, rows: listeners })),
    others.length > 0 &&
      h("p.hint", `These nodes do not serve gRPC, or have not answered: ${others.join(", ")}.`),
  ];
}
