// What the store would be like with a further drive, or without one of its drives.

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { debounce } from "../../lib/poll.js";
import { openDialog } from "../../ui/dialog.js";
import { field, formValues, select } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { errorBanner, loadingState } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { fullName, loadSnapshot } from "./snapshot.js";

const TERABYTE = 1e12;
const NEW_MACHINE = "new machine";

/** Opens a dialog that forecasts the space, the tolerance and the moves. It changes nothing. */
export async function showForecast() {
  const [fields, output] = [h("div.stack"), h("div.stack", { "aria-live": "polite" })];
  const { signal } = openDialog({ title: "Plan a change", kind: "wide", body: [fields, output] });
  let edits = 0;
  async function update() {
    const asked = ++edits;
    fill(output, loadingState());
    try {
      if (!fields.hasChildNodes()) fill(fields, inputs(await loadSnapshot(signal)));
      const plan = await api.post("/layout/plan", toRequest(formValues(fields)));
      if (asked === edits) fill(output, describe(plan));
    } catch (error) {
      if (asked === edits) fill(output, errorBanner(error));
    }
  }
  fields.oninput = debounce(update);
  await update();
}

function inputs({ status, drives }) {
  const nodes = status.nodes.filter((node) => !node.is_excluded).map((node) => node.name);
  const present = drives.map((drive) => [drive.drive, fullName(drive)]);
  return [
    field("Add a drive of this many TB", { name: "size", type: "number", min: 0, step: "any" }),
    select("To the node", { name: "node", options: [[NEW_MACHINE, "A new machine"], ...nodes] }),
    select("Retire a drive", { name: "remove", options: [["", "None"], ...present] }),
  ];
}

function toRequest({ size, node, remove }) {
  const capacity = Math.round(Number(size) * TERABYTE);
  return { add: capacity ? [{ node, capacity }] : [], remove: remove ? [remove] : [] };
}

/** Returns the table that compares states of the store. `columns` has pairs of a title and an outlook. */
export function outlookTable(columns) {
  const sharesDisks = columns.some(([, one]) => one.tolerates_disks < one.tolerates_drives);
  const hasZones = columns.every(([, one]) => one.tolerates_zones !== null);
  const rows = [
    ["Usable space", (one) => formatBytes(one.usable_bytes)],
    [`${sharesDisks ? "Disks" : "Drives"} that may fail`, (one) => one.tolerates_disks],
    ...(sharesDisks ? [["Directories that may fail", (one) => one.tolerates_drives]] : []),
    ["Machines that may fail", (one) => one.tolerates_machines],
    ...(hasZones ? [["Zones that may fail", (one) => one.tolerates_zones]] : []),
  ];
  const column = ([title, one]) => ({ title, numeric: true, cell: ([, show]) => show(one) });
  return [
    table({
      label: "The store",
      columns: [{ title: "The store", wide: true, cell: ([name]) => name }, ...columns.map(column)],
      rows,
    }),
    sharesDisks && h("p", "Some drives are directories on the same disk, so they fail together."),
  ];
}

function describe({ before, after, drives, moved_bytes: moved, buy_next: advice }) {
  const bytes = (title, name) => ({ title, numeric: true, cell: (one) => formatBytes(one[name]) });
  return [
    outlookTable([
      ["Now", before],
      ["Afterwards", after],
    ]),
    h("p", `About ${formatBytes(moved)} will move.`),
    advice && banner("info", describeAdvice(advice)),
    table({
      label: "The drives afterwards",
      columns: [
        { title: "Drive", cell: (one) => h("span.mono", one.drive?.slice(0, 8) ?? "new") },
        { title: "Node", wide: true, cell: (one) => one.node_name },
        bytes("Size", "capacity"),
        bytes("Will hold", "stored_bytes"),
        bytes("When the store is full", "full_bytes"),
      ],
      rows: drives,
    }),
  ];
}

function describeAdvice({ capacity, node_name: node, zone, gain_bytes: gain }) {
  const inZone = zone === "" ? "" : zone ? ` in zone ${zone}` : " in a new zone";
  const place = `${node ? `node ${node}` : "a new machine"}${inZone}`;
  const drive = `A drive of ${formatBytes(capacity)} in ${place}`;
  return `Some space cannot be used. ${drive} would add ${formatBytes(gain)} of usable space.`;
}
