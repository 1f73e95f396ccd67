// The buttons of the sign-in page for OpenID Connect providers.

import { api, apiUrl } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { button } from "../ui/button.js";
import { errorBanner } from "../ui/states.js";

// By the word with which the node sends the browser back. The node's log has the details.
const FAILURES = new Map([
  ["expired", "The sign-in took too long, or was begun in another browser. Try again."],
  ["refused", "The provider has refused the sign-in, or its answer was not valid."],
  ["no-policy", "The provider knows you, but you have no permissions here. Ask an administrator."],
  ["unavailable", "The provider or the store cannot be reached. Try again later."],
]);

/** Returns an element that shows a button for each provider, and why the last attempt has failed. */
export function providerButtons() {
  const box = h("div.stack", { hidden: true });
  const failure = FAILURES.get(new URLSearchParams(location.search).get("sign-in"));
  if (failure) history.replaceState(null, "", location.pathname + location.hash);
  const show = (providers) => {
    fill(
      box,
      failure && h("div", { role: "alert" }, errorBanner({ status: 401, message: failure })),
      providers.map(providerButton),
    );
    box.hidden = !box.firstChild;
  };
  // Without a quorum the list is unknown, but the root key can still sign in.
  api.get("/oidc").then(show, () => show([]));
  return box;
}

function providerButton({ provider, label }) {
  const href = apiUrl(`/oidc/${provider}/start`, { base: location.pathname });
  return button(`Continue with ${label}`, { href });
}
