// Warns administrators before they change the permissions that they are using.

import { h } from "../../lib/dom.js";
import { caller } from "../../lib/session.js";
import { banner } from "../../ui/layout.js";

/** Returns whether the row of a user, a key or a group is that of the caller, or includes it. */
export function concernsCaller({ user, members = [] }) {
  const own = caller().user;
  return user === own || members.includes(own);
}

/** Returns the warning for a dialog. */
export function ownRightsWarning() {
  return banner(
    "warning",
    h(
      "p",
      h("strong", "This can take away your own access. "),
      "You would then need another administrator or the root key to get it back.",
    ),
  );
}
