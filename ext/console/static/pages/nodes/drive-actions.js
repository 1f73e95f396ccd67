// What an operator can do with drives: replace, add, retire, verify and scrub them.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { hasFailed } from "../../lib/health.js";
import { pollNow } from "../../lib/poll.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";
import { formDialog, openDialog } from "../../ui/dialog.js";
import { checkbox, field, select } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { change, planDialog, riskNote } from "./plan-dialog.js";
import { fullName } from "./snapshot.js";

const READMISSION = {
  readmitted: ["ok", "The drive is back in service."],
  healthy: ["ok", "The drive is in service."],
  pending: [
    "info",
    "The drive returns to service as soon as its disk answers and has been verified.",
  ],
  refused: ["danger", "The drive stays out of service."],
};

/** Returns the menu items that fit the state of a drive and the caller's permissions. */
export function driveActions(drive, status) {
  const [isOut, isPlaced] = [hasFailed(drive), drive.set !== null];
  const isMoving = drive.state === "coming" || drive.state === "leaving";
  const item = (action, label, icon, onclick, kind) =>
    may(action) && { label, icon, onclick, kind };
  const scrub = () => change("/scrub/start", { drive: drive.drive }, "The scrub has been started.");
  return [
    isOut &&
      isPlaced &&
      item(
        "admin:ReplaceDrive",
        "Replace…",
        "replace",
        () => replaceDrive(drive, status),
        "primary",
      ),
    isOut && item("admin:ReadmitDrives", "Check again", "refresh", () => readmit(drive)),
    !isOut && isPlaced && item("admin:StartScrub", "Scrub now", "refresh", scrub),
    !(isOut && isPlaced) &&
      !isMoving &&
      item("admin:RetireDrive", drive.is_retiring ? "Retirement…" : "Retire…", "signOut", () =>
        retireDrive(drive),
      ),
  ];
}

/** Shows the plan for replacing a failed drive, and carries it out if the operator confirms. */
export function replaceDrive(drive, status) {
  const request = ({ node, ...values }) => ({
    old: drive.drive,
    ...values,
    node: values.new.startsWith("/") ? node : "",
  });
  return planDialog({
    title: `Replace ${fullName(drive)}`,
    inputs: [
      h("p", "Mount an empty disk at the same path. Without one, a spare drive is used."),
      h(
        "details.options",
        h("summary", "Other options"),
        h(
          "div.stack",
          field("New drive", {
            name: "new",
            hint: "The path of an empty directory, or the id of a spare drive.",
          }),
          nodeChoice("Node of that directory", status, drive.node),
          checkbox("Force", {
            name: "force",
            hint: "Accept a directory that is not a mount point, or a machine that has too many drives of the set.",
          }),
          checkbox("Accept data loss", {
            name: "accept_data_loss",
            hint: "Go on even if the set has lost more drives than it has parity.",
          }),
        ),
      ),
    ],
    async plan(values) {
      const { planned } = await api.get("/drive/replace", request(values));
      return describeReplacement(planned[0], values.accept_data_loss);
    },
    submit: "Replace the drive",
    action: (values) =>
      change("/drive/replace", request(values), "The new drive is being rebuilt."),
  });
}

/** Asks for a directory, shows what it would become, and adds it as a spare drive. */
export async function addDrive() {
  const status = await loadStatus();
  return planDialog({
    title: "Add a drive",
    inputs: [
      field("Directory", {
        name: "directory",
        required: true,
        placeholder: "/mnt/drive7",
        hint: "Where the empty disk is mounted.",
      }),
      nodeChoice("Node", status, status.nodes.find((node) => node.is_asked).node),
      checkbox("Accept a directory that is not a mount point", { name: "force" }),
    ],
    async plan(values) {
      if (!values.directory) return null;
      const plan = await api.get("/drive/add", values);
      return [
        h(
          "p",
          h("code", plan.directory),
          ` of node ${plan.node_name}, with ${formatBytes(plan.total_bytes)}, is formatted as a spare drive.`,
        ),
        h(
          "p",
          "Once there are enough spare drives, the command storectl layout apply forms a new erasure set of them.",
        ),
      ];
    },
    submit: "Add the drive",
    action: (values) => change("/drive/add", values, "The drive has been added."),
  });
}

/** Shows the erasure sets that the spare drives can form, and forms them. */
export function formSets() {
  return planDialog({
    title: "Form new erasure sets",
    inputs: field("Erasure code", {
      name: "erasure",
      placeholder: "As the first set",
      hint: "Data and parity shards, such as 8+4. It cannot be changed later.",
    }),
    async plan(values) {
      const plan = await api.get("/layout/plan", values);
      if (!plan.sets) throw new ApiError(409, `No set can be formed: ${plan.lacking}`);
      const shares = plan.drives.map((node) => `${node.drives.length} of node ${node.node_name}`);
      return [
        h(
          "p",
          `${plural(plan.sets, "new set")} with the code ${plan.code} will use these drives: ${shares.join(", ")}.`,
        ),
        h("p", `${plural(plan.spare_drives, "drive remains", "drives remain")} as spare.`),
      ];
    },
    submit: "Form the sets",
    action: (values) => change("/layout/apply", values, "The sets have been formed."),
  });
}

function describeReplacement(plan, mayLoseData) {
  const { old } = plan;
  const successor = plan.new
    ? ["The spare drive ", h("code", plan.new.path)]
    : [
        plan.renews_index ? "With a new index, the directory " : "The empty directory ",
        h("code", plan.directory),
      ];
  return [
    h(
      "p",
      successor,
      ` of node ${plan.node_name} takes over position ${old.position} of set ${old.set}, and is rebuilt from the other drives.`,
    ),
    riskNote(old.set, plan.tolerates_drives, plan.tolerates_drives_then),
    ["missing", "hung"].includes(old.state) &&
      h(
        "p.hint",
        "If the old disk is merely unmounted or unplugged, put it back instead: it returns to service within seconds. After the replacement it no longer can.",
      ),
    mayLoseData && banner("danger", "Objects may be lost permanently."),
  ];
}

async function retireDrive(drive) {
  const request = { drive: drive.drive };
  const progress = await api.get("/drive/retire", request).catch(() => null); // the plan shows an error
  if (progress?.has_begun) return showRetirement(drive, progress);
  return planDialog({
    title: `Retire ${fullName(drive)}`,
    async plan() {
      const plan = await api.get("/drive/retire", request);
      if (plan.drive === null)
        return h(
          "p",
          `The drive is in no set, so it is removed from node ${drive.node_name} at once.`,
        );
      const successor = `the spare drive ${plan.drive.slice(0, 8)} of node ${plan.node_name}`;
      return [
        h("p", `Position ${drive.position} of set ${drive.set} moves to ${successor}.`),
        h("p", "The old drive serves its data until the new one has all of it."),
        h(
          "p.hint",
          "You can stop the retirement only until the new drive has copied the metadata, which may take just seconds.",
        ),
      ];
    },
    submit: "Retire the drive",
    action: () => change("/drive/retire", request, "The drive is being retired."),
  });
}

function showRetirement(drive, plan) {
  const title = `${fullName(drive)} is being retired`;
  const body = h(
    "p",
    `Its data is moving to drive ${plan.drive.slice(0, 8)} of node ${plan.node_name}.`,
  );
  if (plan.old.state === "leaving") {
    const advice =
      "It is too late to stop this. To move the data back, retire the new drive afterwards.";
    return openDialog({ title, body: [body, h("p", advice)] }).closed;
  }
  return formDialog({
    title,
    body,
    submit: "Stop the retirement",
    action: () => change("/drive/keep", { drive: drive.drive }, "The drive keeps its position."),
  });
}

async function readmit(drive) {
  const [{ outcome, reason }] = await api.post("/drive/readmit", { drives: [drive.drive] });
  const [tone, text] = READMISSION[outcome];
  toast(reason ? `${text.slice(0, -1)}: ${reason}` : text, tone);
  pollNow();
}

function nodeChoice(label, status, chosen) {
  const options = status.nodes.filter((node) => node.is_up).map((node) => [node.node, node.name]);
  const value = options.some(([node]) => node === chosen) ? chosen : options[0][0];
  return select(label, { name: "node", options, value });
}
