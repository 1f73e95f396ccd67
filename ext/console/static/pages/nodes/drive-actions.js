// What an operator can do with drives: replace, add, retire, verify and scrub them.

import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { hasFailed } from "../../lib/health.js";
import { pollNow } from "../../lib/poll.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";
import { formDialog, openDialog } from "../../ui/dialog.js";
import { checkbox, field, select } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { toast } from "../../ui/toast.js";
import { change, planDialog, riskNote, warningNote } from "./plan-dialog.js";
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
  const clear = () =>
    change("/drive/clear-errors", { drive: drive.drive }, "The errors have been cleared.");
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
    drive.disk_errors?.last && item("admin:ClearDriveErrors", "Clear errors", "ok", clear),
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
      h("p", "Mount an empty disk at the same path."),
      h(
        "details.options",
        h("summary", "Other options"),
        h(
          "div.stack",
          field("New drive", {
            name: "new",
            hint: "The path of an empty directory, or the id of an unused drive.",
          }),
          nodeChoice("Node of that directory", status, drive.node),
          checkbox("Force", {
            name: "force",
            hint: "Accept a directory that is not a mount point, or a machine that would hold too many shards of an object.",
          }),
          checkbox("Accept data loss", {
            name: "accept_data_loss",
            hint: "Go on even if the store has lost more drives than it has parity.",
          }),
        ),
      ),
    ],
    async plan(values) {
      const { planned } = await api.get("/drive/replace", request(values)).catch(reword);
      return describeReplacement(planned[0], values.accept_data_loss);
    },
    submit: "Replace the drive",
    action: (values) =>
      change("/drive/replace", request(values), "The new drive is being rebuilt."),
  });
}

/** Asks for a directory, shows what it would become, and adds it as a drive. */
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
          ` of node ${plan.node_name}, with ${formatBytes(plan.total_bytes)}, is formatted as a drive.`,
        ),
        warningNote(plan.warning),
      ];
    },
    submit: "Add the drive",
    action: (values) => change("/drive/add", values, "The drive has been added."),
  });
}

// The server advises the command for which this dialog stands.
function reword(error) {
  error.message = error.message
    .replace(/run `storectl drive replace \w+ DIRECTORY`; add/, "enter its path in --new; use")
    .replace("run `storectl drive replace` with", "use");
  throw error;
}

function describeReplacement(plan, mayLoseData) {
  const { old } = plan;
  const replacement = plan.new
    ? ["The unused drive ", h("code", plan.new.path)]
    : [
        plan.renews_index ? "With a new index, the directory " : "The empty directory ",
        h("code", plan.directory),
      ];
  return [
    h(
      "p",
      replacement,
      ` of node ${plan.node_name} takes its place, and is rebuilt from the other drives.`,
    ),
    riskNote(plan.tolerates_drives, plan.tolerates_drives_then),
    ["missing", "hung"].includes(old.state) &&
      h(
        "p.hint",
        "If the old disk is merely unmounted or unplugged, put it back instead: it returns to service within seconds. After the replacement, that may no longer be possible.",
      ),
    !plan.renews_index && warningNote(old.removal_warning),
    mayLoseData && banner("danger", "Objects may be lost permanently."),
  ];
}

async function retireDrive(drive) {
  const request = { drive: drive.drive };
  const progress = await api.get("/drive/retire", request).catch(() => null); // the plan shows an error
  if (progress?.has_begun) return showRetirement(drive);
  return planDialog({
    title: `Retire ${fullName(drive)}`,
    async plan() {
      const plan = await api.get("/drive/retire", request);
      if (!plan.moves)
        return [
          h(
            "p",
            `The drive holds no objects, so it is removed from node ${drive.node_name} at once.`,
          ),
          warningNote(plan.old.removal_warning),
        ];
      return [
        h(
          "p",
          "Its data moves to the other drives. It serves that data until they have all of it.",
        ),
        h("p.hint", "If you stop the retirement, the data moves back."),
        warningNote(plan.old.removal_warning),
      ];
    },
    submit: "Retire the drive",
    action: () => change("/drive/retire", request, "The drive is being retired."),
  });
}

function showRetirement(drive) {
  return formDialog({
    title: `${fullName(drive)} is being retired`,
    body: h("p", "Its data is moving to the other drives."),
    submit: "Stop the retirement",
    action: () => change("/drive/keep", { drive: drive.drive }, "The drive stays in service."),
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
