// A notice on every page of a fork or a copy, which otherwise looks exactly like its original.

import { fill, h } from "../lib/dom.js";
import { statusEvents } from "../lib/status.js";

/** Returns an element that shows while outbound work is off in this store, until `signal` aborts. */
export function forkNotice(signal) {
  const notice = h("p.fork-notice", { role: "note", hidden: true });
  function show({ detail: { fork, sign_of_copy: signOfCopy } }) {
    notice.hidden = !signOfCopy && !fork?.turned_off.length;
    if (notice.hidden) return;
    if (signOfCopy) {
      fill(
        notice,
        h("strong", "This store may be a copy"),
        "Turned off: replication, tiers, notifications",
      );
      return;
    }
    fill(
      notice,
      h("strong", `Fork of cluster ${fork.parent.slice(0, 8)}`),
      `Turned off: ${fork.turned_off.join(", ")}`,
    );
  }
  statusEvents.addEventListener("status", show, { signal });
  return notice;
}
