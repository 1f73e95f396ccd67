// The sign-in page.

import { api } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { signIn } from "../lib/session.js";
import { button, whileBusy } from "../ui/button.js";
import { field, formValues, segmented } from "../ui/form.js";
import { banner } from "../ui/layout.js";
import { errorBanner } from "../ui/states.js";
import { brand } from "./frame.js";
import { providerButtons } from "./single-sign-on.js";

const SOURCES = [
  ["ldap", "Directory"],
  ["store", "This store"],
];
const MOSAIC_TILES = 96;
const LDAP_QUESTION_MS = 3000;

/** Shows the sign-in page in `app`, and resolves when a session has begun. */
export async function askToSignIn(app, notice) {
  // Without a quorum this is unknown, but the root key can still sign in.
  const signal = AbortSignal.timeout(LDAP_QUESTION_MS);
  const hasLdap = await api.get("/ldap/offered", {}, { signal }).catch(() => false);
  return new Promise((resolve) => {
    document.title = "Sign in · storectl";
    fill(
      app,
      h(
        "main.sign-in",
        h(
          "div.sign-in-art",
          brand(),
          mosaic(),
          h("p", "Object storage on a cluster of equal peers."),
        ),
        h("div.sign-in-panel", signInForm(hasLdap, notice, resolve)),
      ),
    );
    app.querySelector(".field input").focus();
  });
}

// The node also takes a key pair for the user and the password, whatever the source.
function signInForm(hasLdap, notice, onSignedIn) {
  let source = hasLdap ? "ldap" : "store";
  const inputs = h(
    "div.stack",
    field("User or access key", { name: "user", required: true, autocomplete: "username" }),
    field("Password or secret key", {
      name: "password",
      required: true,
      type: "password",
      autocomplete: "current-password",
    }),
  );
  const problem = h("div", { role: "alert" });
  const submit = button("Sign in", { type: "submit", kind: "primary" });
  const showError = (error) => {
    fill(problem, errorBanner(error));
    inputs.querySelector("[type=password]").select();
  };
  function onsubmit(event) {
    event.preventDefault();
    fill(problem);
    const form = { ...formValues(inputs), is_ldap: source === "ldap" };
    whileBusy(submit, () => signIn(form).then(onSignedIn), showError);
  }
  return h(
    "form.stack",
    { onsubmit },
    h("div", h("h1", "Sign in"), h("p.muted", `to the store at ${location.host}`)),
    notice && banner("info", notice),
    providerButtons(),
    hasLdap &&
      segmented("User of", {
        options: SOURCES,
        value: source,
        onchange(chosen) {
          source = chosen;
          fill(problem);
        },
      }),
    inputs,
    problem,
    submit,
    h(
      "p.hint",
      "There is no default password. Sign in with the root access key, or set a password with ",
      h("code.nowrap", "storectl user password"),
      ".",
    ),
  );
}

// Stripes of four data shards and two parity shards, which rotate from row to row.
function mosaic() {
  const tile = (_, index) =>
    h("i", { class: (index + Math.floor(index / 12)) % 6 > 3 && "parity" });
  return h("div.mosaic", Array.from({ length: MOSAIC_TILES }, tile));
}
