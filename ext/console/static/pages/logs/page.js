// The live log of all nodes, the history of deletions and changes, and S3 requests.

import { href } from "../../lib/router.js";
import { pageHeader, tabs } from "../../ui/layout.js";
import { historyView } from "./history.js";
import { liveView } from "./live.js";

const VIEWS = {
  log: ["Log", liveView],
  admin: ["Audit", historyView],
  request: ["Requests", liveView],
  refused: ["Refused admin calls", liveView],
};

export function render({ query, signal }) {
  const current = Object.hasOwn(VIEWS, query.view) ? query.view : "log";
  const [, renderView] = VIEWS[current];
  const { description, actions, content } = renderView(current, query, signal);
  const tab = ([view, [label]]) => ({
    label,
    href: href("/logs", { view }),
    isCurrent: view === current,
  });
  return [
    pageHeader({ title: "Logs", description, actions }),
    tabs("Kinds of records", Object.entries(VIEWS).map(tab)),
    content,
  ];
}
