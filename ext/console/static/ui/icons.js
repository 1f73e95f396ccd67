// The icons of the console. Each is one stroked path on a grid of 20 by 20 units.

import { svg } from "../lib/dom.js";

const CIRCLE = "M10 2.5a7.5 7.5 0 1 0 0 15a7.5 7.5 0 1 0 0-15z";
const SHEET = "M5 2.5h6.5l4 4v11H5zM11.5 2.5v4h4";
const PATHS = {
  overview: "M2 10.5h3.5L8 4l4 12l2.5-5.5H18",
  nodes: "M3 3.5h14V9H3zM3 11h14v5.5H3zM6 6.25h.01M6 13.75h.01",
  drive: "M2.5 11l2.5-7h10l2.5 7v5h-15zM2.5 11h15M14.5 13.5h.01",
  bucket: "M3 5.5c0-3.3 14-3.3 14 0s-14 3.3-14 0zM3 5.5l2 10c.5 2.6 9.5 2.6 10 0l2-10",
  directory: "M2.5 4.5h5l2 2h8V16h-15z",
  file: SHEET,
  policy: "M10 2.5l6.5 2.3V10c0 4-3.5 6.5-6.5 7.5c-3-1-6.5-3.5-6.5-7.5V4.8z",
  image: "M3 4h14v12H3zM3 14l4.5-4.5l4 4l2-2L17 15M13 7.5h.01",
  user: "M10 3a3.25 3.25 0 1 0 0 6.5a3.25 3.25 0 1 0 0-6.5zM3.5 17c.8-6 12.2-6 13 0",
  key: "M6.5 10a3.5 3.5 0 1 0 0 7a3.5 3.5 0 1 0 0-7zM9 11l7.5-7.5M14 6l2.5 2.5",
  lock: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3",
  globe: `${CIRCLE}M2.5 10h15M10 2.5c-4 4-4 11 0 15c4-4 4-11 0-15`,
  logs: "M7 5h10M7 10h10M7 15h7M3.5 5h.01M3.5 10h.01M3.5 15h.01",
  settings: "M3 6h8M15 6h2M3 14h2M9 14h8M13 4a2 2 0 1 0 .01 0zM7 12a2 2 0 1 0 .01 0z",
  ok: `${CIRCLE}M6.8 10.2l2.2 2.2l4.2-4.6`,
  info: `${CIRCLE}M10 9.5v4M10 6.5h.01`,
  warning: "M10 3l8 13.5H2zM10 8.5v3.5M10 14.3h.01",
  danger: `${CIRCLE}M7.5 7.5l5 5M12.5 7.5l-5 5`,
  clock: `${CIRCLE}M10 6v4l2.8 1.8`,
  check: "M4 10.5l4 4l8-9",
  close: "M5 5l10 10M15 5L5 15",
  plus: "M10 4v12M4 10h12",
  ascending: "M10 16V4M5.5 8.5L10 4l4.5 4.5",
  descending: "M10 4v12M5.5 11.5L10 16l4.5-4.5",
  move: "M3 10h10M9.5 6.5L13 10l-3.5 3.5M16.5 4v12",
  more: "M4.5 9.5a.5.5 0 1 0 .01 0M10 9.5a.5.5 0 1 0 .01 0M15.5 9.5a.5.5 0 1 0 .01 0",
  menu: "M3 5.5h14M3 10h14M3 14.5h14",
  search: "M9 3a6 6 0 1 0 0 12a6 6 0 1 0 0-12zM13.5 13.5L17 17",
  refresh: "M16.5 10a6.5 6.5 0 1 1-2.3-5M14.8 1.8v3.6h-3.6",
  history: "M3.5 10a6.5 6.5 0 1 0 2.3-5M5.2 1.8v3.6h3.6M10 7v3.3l2.2 1.4",
  replace: "M3.5 7h13l-3.3-3.3M16.5 13h-13l3.3 3.3",
  upload: "M10 13V3M6 7l4-4l4 4M3.5 13v4h13v-4",
  download: "M10 3v10M6 9l4 4l4-4M3.5 13v4h13v-4",
  link: "M8 12l4-4M9 5.5l1.3-1.3a3.9 3.9 0 0 1 5.5 5.5L14.5 11M11 14.5l-1.3 1.3a3.9 3.9 0 0 1-5.5-5.5L5.5 9",
  copy: "M7.5 7.5H17V17H7.5zM12.5 4.5V3H3v9.5h1.5",
  edit: "M3.5 16.5l1-4l9-9l3 3l-9 9zM11.5 5.5l3 3",
  trash: "M3.5 5.5h13M7.5 5.5V3h5v2.5M5 5.5l.8 11.5h8.4L15 5.5",
  pause: "M7 4.5v11M13 4.5v11",
  play: "M6 4l10 6l-10 6z",
  sun: "M10 6.5a3.5 3.5 0 1 0 .01 0zM10 2v1.5M10 16.5V18M2 10h1.5M16.5 10H18M4.3 4.3l1.1 1.1M14.6 14.6l1.1 1.1M4.3 15.7l1.1-1.1M14.6 5.4l1.1-1.1",
  moon: "M16.8 12A7.2 7.2 0 1 1 8 3.2a6.4 6.4 0 0 0 8.8 8.8z",
  screen: "M2.5 4h15v9.5h-15zM7 17h6M10 13.5V17",
  signOut: "M8 3.5H3.5v13H8M8 10h9M13.5 6.5L17 10l-3.5 3.5",
};

/** Returns an icon. It is decoration, so the text or the label next to it must carry the meaning. */
export function icon(name) {
  if (!(name in PATHS)) throw new Error(`there is no icon named ${name}`);
  const attributes = { viewBox: "0 0 20 20", "aria-hidden": true };
  return svg("svg.icon", attributes, svg("path", { d: PATHS[name] }));
}
