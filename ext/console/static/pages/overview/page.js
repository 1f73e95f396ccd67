// The overview: how the cluster is, and what it is doing. Each part loads and fails by itself.

import { h } from "../../lib/dom.js";
import { may } from "../../lib/session.js";
import { pageHeader } from "../../ui/layout.js";
import { activityCard, eventsCard } from "./activity.js";
import { growthCard } from "./growth.js";
import { healthSummary } from "./health.js";
import { trafficCard } from "./traffic.js";

export function render({ query, signal }) {
  return [
    pageHeader({ title: "Overview" }),
    healthSummary(signal),
    may("admin:GetTraffic") && trafficCard(signal, query),
    h(
      "div.columns",
      may("admin:GetGrowth") && growthCard(signal),
      may("admin:GetActivity") && activityCard(signal),
    ),
    may("admin:GetFeed") && eventsCard(signal),
  ];
}
