// A notice on every page of a fork, which otherwise looks exactly like its original.

import { fill, h } from "../lib/dom.js";
import { statusEvents } from "../lib/status.js";

/** Returns an element that shows while outbound work is off in this store, until `signal` aborts. */
export function forkNotice(signal) {
  const notice = h("p.fork-notice", { role: "note", hidden: true });
  function show({ detail: { fork } }) {
    notice.hidden = !fork?.turned_off.length;
    if (notice.hidden) return;
    fill(
      notice,
      h("strong", `Fork of cluster ${fork.parent.slice(0, 8)}`),
      `Turned off: ${fork.turned_off.join(", ")}`,
    );
  }
  statusEvents.addEventListener("status", show, { signal });
  return notice;
}
