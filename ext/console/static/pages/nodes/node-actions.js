// What an operator can do with nodes: add, retire, revoke and remove them, and prepare them for a stop.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { pollNow } from "../../lib/poll.js";
import { may } from "../../lib/session.js";
import { loadStatus } from "../../lib/status.js";
import { copyButton } from "../../ui/button.js";
import { formDialog, openDialog } from "../../ui/dialog.js";
import { checkbox, field } from "../../ui/form.js";
import { banner } from "../../ui/layout.js";
import { message } from "../../ui/text.js";
import { toast } from "../../ui/toast.js";
import { change, planDialog, riskNote } from "./plan-dialog.js";

const TOKEN_SECONDS = 3600;

/** Returns the menu items that fit the state of a node and the caller's permissions. */
export function nodeActions(node) {
  const item = (action, label, icon, run, kind) =>
    may(action) && { label, icon, kind, onclick: () => run(node) };
  return [
    node.is_up &&
      !node.in_maintenance &&
      item("admin:SetMaintenance", "Begin maintenance…", "pause", beginMaintenance),
    node.is_up &&
      node.in_maintenance &&
      item("admin:SetMaintenance", "End maintenance", "play", endMaintenance),
    item("admin:RetireNode", node.is_retiring ? "Retirement…" : "Retire…", "signOut", retireNode),
    !node.is_asked &&
      !node.is_excluded &&
      item("admin:RevokeNode", "Revoke…", "lock", revokeNode, "danger"),
    !node.is_asked && item("admin:RemoveNode", "Remove…", "trash", removeNode, "danger"),
  ];
}

/** Explains how a node joins with the cluster secret, and offers a join token instead. */
export async function addNode() {
  const { address } = (await loadStatus()).nodes.find((node) => node.is_asked);
  const created = await formDialog({
    title: "Add a node",
    body: [
      h(
        "p",
        "Start the new node with the same command and cluster secret as the others, and its own address. " +
          "Its drives get their share of the data.",
      ),
      h("p", "If the nodes have no cluster secret, create a token instead. It is valid for one hour."),
      field("Number of nodes", { name: "uses", type: "number", min: 1, value: 1, required: true }),
    ],
    submit: "Create a token",
    action: ({ uses }) => api.post("/node/token", { uses: Number(uses), seconds: TOKEN_SECONDS }),
  });
  if (!created) return;
  const command = `storectl node start --drives '/mnt/drive{1...2}' --peer-listen HOST:PORT --seed ${address} --token-file token`;
  openDialog({
    title: "Start the new node",
    body: [
      h(
        "p",
        "Save this token on the new machine, in a file that only its owner can read. It is not shown again.",
      ),
      h("pre", created.token),
      h("p", "Then start the node, with its own drives and address:"),
      h("pre", command),
    ],
    footer: copyButton(created.token, { label: "Copy the token", kind: "primary" }),
  });
}

function beginMaintenance(node) {
  const target = { node: String(node.node) };
  const refusal = (verdict) =>
    `Node ${node.name} cannot be stopped without failing requests: ${verdict.reason}`;
  return planDialog({
    title: `Begin maintenance of node ${node.name}`,
    inputs: checkbox("Begin even if a stop would fail requests", { name: "force" }),
    async plan({ force }) {
      const verdict = await api.get("/node/ok-to-stop", target);
      if (!verdict.ok && !force) throw new ApiError(409, refusal(verdict));
      return [
        verdict.ok
          ? banner("ok", "All objects stay readable and writable without this node.")
          : banner("danger", message(refusal(verdict))),
        h(
          "p",
          "The node continues to serve, but reports itself as not ready, and new objects are stored without its drives. A restart ends maintenance.",
        ),
      ];
    },
    submit: "Begin maintenance",
    async action({ force }) {
      const verdict = await api.post("/node/maintenance", { ...target, maintenance: "on", force });
      if (!verdict.ok) throw new ApiError(409, refusal(verdict));
      toast(`Node ${node.name} is in maintenance${force ? "" : ", and can be stopped"}.`);
      pollNow();
    },
  });
}

function endMaintenance(node) {
  const request = { node: String(node.node), maintenance: "off" };
  return change("/node/maintenance", request, `The maintenance of node ${node.name} has ended.`);
}

async function retireNode(node) {
  const target = { node: String(node.node) };
  const progress = await api.get("/node/retire", target).catch(() => null); // the plan shows an error
  if (progress?.is_draining) return showRetirement(node, progress);
  return planDialog({
    title: `Retire node ${node.name}`,
    async plan() {
      const plan = await api.get("/node/retire", target);
      if (plan.is_empty) throw new ApiError(409, "This node holds no data, so it can be removed.");
      const [weakest] = plan.degraded_sets.sort((a, b) => a.tolerates - b.tolerates);
      return [
        h(
          "p",
          `The data of this node moves to the other nodes. Afterwards the node can be removed.`,
        ),
        weakest
          ? riskNote(weakest.tolerates, weakest.tolerates_then)
          : h("p", "Its drives serve their data until the new ones have all of it."),
      ];
    },
    submit: "Retire the node",
    action: () => change("/node/retire", target, `Node ${node.name} is being retired.`),
  });
}

function showRetirement(node, { positions, is_empty: isEmpty }) {
  const rest = isEmpty
    ? "It holds no data any more. Stop it, and then remove it."
    : "Its last drives serve their data until the new ones have all of it.";
  return formDialog({
    title: `Node ${node.name} is being retired`,
    body: h("p", positions ? `${plural(positions, "piece")} of its data still to move.` : rest),
    submit: "Stop the retirement",
    action: () =>
      change(
        "/node/keep",
        { node: String(node.node) },
        `Node ${node.name} keeps its remaining drives.`,
      ),
  });
}

function revokeNode(node) {
  const target = { node: String(node.node) };
  return planDialog({
    title: `Revoke node ${node.name}`,
    async plan() {
      const plan = await api.get("/node/revoke", target);
      return [
        h(
          "p",
          "This shuts a stolen node out at once and permanently. Afterwards, rotate the root key pair, the master key and the certificate authority.",
        ),
        plan.holds_data &&
          banner("danger", "The store survives fewer failures until this data is rebuilt."),
        plan.has_cluster_secret &&
          h("p", "The present cluster secret will no longer admit new nodes."),
      ];
    },
    submit: "Revoke the node",
    danger: true,
    action: () => change("/node/revoke", target, `Node ${node.name} was revoked.`),
  });
}

function removeNode(node) {
  const target = { node: String(node.node) };
  return planDialog({
    title: `Remove node ${node.name}`,
    async plan() {
      await api.get("/node/remove", target);
      return h(
        "p",
        "The node leaves the cluster permanently. To join again, it needs empty drives.",
      );
    },
    submit: "Remove the node",
    danger: true,
    action: () => change("/node/remove", target, `Node ${node.name} is no longer a member.`),
  });
}
