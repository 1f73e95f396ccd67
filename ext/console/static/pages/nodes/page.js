// Nodes and drives: the drives as a grid, background work, and the tables behind them.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { failedDrives, verdict } from "../../lib/health.js";
import { href } from "../../lib/router.js";
import { may } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { banner, card, pageHeader, tabs } from "../../ui/layout.js";
import { emptyState, live } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { message } from "../../ui/text.js";
import { repairCard, scrubCard } from "./background.js";
import { changeCode, codeAdviceBanner } from "./code.js";
import { addDrive, replaceDrive } from "./drive-actions.js";
import { showForecast } from "./forecast.js";
import { driveMap } from "./grid.js";
import { addNode } from "./node-actions.js";
import { fullName, loadSnapshot } from "./snapshot.js";
import { driveTable, nodeTable } from "./tables.js";

const MOST_BANNERS = 3;
const VIEWS = {
  map: {
    label: "Map",
    draw: (now) => [driveMap(now), h("div.columns", repairCard(now), scrubCard(now))],
  },
  drives: { label: "Drives", draw: driveTable },
  nodes: { label: "Nodes", draw: nodeTable },
  history: { label: "History", action: "admin:ListLayoutHistory" },
};

export function render({ query, signal }) {
  const views = Object.entries(VIEWS).filter(([, view]) => !view.action || may(view.action));
  const [current, { draw }] = views.find(([name]) => name === query.view) ?? views[0];
  const tab = ([view, { label }]) => ({
    label,
    href: href("/nodes", { view }),
    isCurrent: view === current,
  });
  return [
    pageHeader({
      title: "Nodes and drives",
      actions: [
        may("admin:PlanLayout") && button("Plan a change", { onclick: showForecast }),
        may("admin:ChangeCode") && button("Change the code", { onclick: () => changeCode() }),
        may("admin:CreateJoinToken") && button("Add a node", { icon: "plus", onclick: addNode }),
        may("admin:AddDrive") && button("Add a drive", { icon: "plus", onclick: addDrive }),
      ],
    }),
    tabs("Views", views.map(tab)),
    draw
      ? live(
          signal,
          () => loadSnapshot(signal),
          (now) => [problems(now), draw(now)],
        )
      : live(signal, () => api.get("/layout/history", {}, { signal }), historyTable),
  ];
}

// The element is always there, so that those below it keep their places when a problem appears.
function problems({ status, drives }) {
  const { tone, sentence } = verdict(status);
  const failed = failedDrives(status, drives);
  const needsVerdict =
    tone === "danger" || status.nodes.some((node) => !node.is_up && !node.is_excluded);
  return h(
    "div.stack",
    { hidden: !needsVerdict && !failed.length && !status.code_advice },
    needsVerdict &&
      banner(
        tone,
        h("p", h("strong", sentence), " ", h("a", { href: "#/overview" }, "See the advice")),
      ),
    failed.slice(0, MOST_BANNERS).map((drive) => failureBanner(drive, status)),
    codeAdviceBanner(status),
  );
}

function failureBanner(drive, status) {
  return banner(
    "danger",
    h(
      "div.failure",
      h("div", h("strong", `${fullName(drive)} is ${drive.state}`), h("p", message(drive.reason))),
      may("admin:ReplaceDrive") &&
        button("Replace…", {
          icon: "replace",
          kind: "primary",
          onclick: () => replaceDrive(drive, status),
        }),
    ),
  );
}

function historyTable(entries) {
  const text = "Nothing has changed since the store was formed.";
  const columns = [
    { title: "Change", wide: true, cell: (entry) => message(entry.change) },
    { title: "Time", cell: (entry) => formatTime(entry.at_ms) },
    { title: "Epoch", numeric: true, cell: (entry) => entry.epoch },
  ];
  const rows = entries.toSorted((a, b) => b.epoch - a.epoch);
  return card(
    {},
    table({
      label: "Changes of the layout",
      columns,
      rows,
      empty: emptyState({ icon: "history", title: "No changes", text }),
    }),
  );
}
