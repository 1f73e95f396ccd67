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

const METHODS = {
  ldap: { label: "Directory", inputs: { user: "User", password: "Password" } },
  password: { label: "Password", inputs: { user: "User", password: "Password" } },
  key: { label: "Access key", inputs: { access_key: "Access key", secret_key: "Secret key" } },
};
const KEY_HINT = "For the root user, or a user from MinIO, choose “Access key”.";
const MOSAIC_TILES = 96;
const LDAP_QUESTION_MS = 3000;

/** Shows the sign-in page in `app`, and resolves when a session has begun. */
export async function askToSignIn(app, notice) {
  // Without a quorum this is unknown, but the root key can still sign in.
  const signal = AbortSignal.timeout(LDAP_QUESTION_MS);
  const hasLdap = await api.get("/ldap/offered", {}, { signal }).catch(() => false);
  const methods = Object.keys(METHODS).filter((name) => hasLdap || name !== "ldap");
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
        h("div.sign-in-panel", signInForm(methods, notice, resolve)),
      ),
    );
    app.querySelector(".field input").focus();
  });
}

function signInForm(methods, notice, onSignedIn) {
  let [method] = methods;
  const [inputs, problem] = [h("div.stack", inputsOf(method)), h("div", { role: "alert" })];
  const submit = button("Sign in", { type: "submit", kind: "primary" });
  const showError = (error) => {
    const mayBeKey = method === "password" && error.status === 401;
    fill(problem, errorBanner(error), mayBeKey && h("p.hint", KEY_HINT));
    inputs.querySelector("[type=password]").select();
  };
  function onsubmit(event) {
    event.preventDefault();
    fill(problem);
    const form = { ...formValues(inputs), ...(method === "ldap" && { is_ldap: true }) };
    whileBusy(submit, () => signIn(form).then(onSignedIn), showError);
  }
  return h(
    "form.stack",
    { onsubmit },
    h("div", h("h1", "Sign in"), h("p.muted", `to the store at ${location.host}`)),
    notice && banner("info", notice),
    providerButtons(),
    segmented("Sign in with", {
      options: methods.map((name) => [name, METHODS[name].label]),
      value: method,
      onchange(chosen) {
        method = chosen;
        fill(inputs, inputsOf(method));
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

function inputsOf(method) {
  const [[name, nameLabel], [secret, secretLabel]] = Object.entries(METHODS[method].inputs);
  return [
    field(nameLabel, { name, required: true, autocomplete: "username" }),
    field(secretLabel, {
      name: secret,
      required: true,
      type: "password",
      autocomplete: "current-password",
    }),
  ];
}

// Stripes of four data shards and two parity shards, which rotate from row to row.
function mosaic() {
  const tile = (_, index) =>
    h("i", { class: (index + Math.floor(index / 12)) % 6 > 3 && "parity" });
  return h("div.mosaic", Array.from({ length: MOSAIC_TILES }, tile));
}
