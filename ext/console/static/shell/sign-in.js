// The sign-in page.

import { fill, h } from "../lib/dom.js";
import { signIn } from "../lib/session.js";
import { button, whileBusy } from "../ui/button.js";
import { field, formValues, segmented } from "../ui/form.js";
import { banner } from "../ui/layout.js";
import { errorBanner } from "../ui/states.js";
import { brand } from "./frame.js";
import { providerButtons } from "./single-sign-on.js";

const METHODS = {
  password: { label: "Password", inputs: { user: "User", password: "Password" } },
  key: { label: "Access key", inputs: { access_key: "Access key", secret_key: "Secret key" } },
};
const MOSAIC_TILES = 96;

/** Shows the sign-in page in `app`, and resolves when a session has begun. */
export function askToSignIn(app, notice) {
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
        h("div.sign-in-panel", signInForm(notice, resolve)),
      ),
    );
    app.querySelector(".field input").focus();
  });
}

function signInForm(notice, onSignedIn) {
  const [inputs, problem] = [h("div.stack", inputsOf("password")), h("div", { role: "alert" })];
  const submit = button("Sign in", { type: "submit", kind: "primary" });
  const showError = (error) => {
    fill(problem, errorBanner(error));
    inputs.querySelector("[type=password]").select();
  };
  function onsubmit(event) {
    event.preventDefault();
    fill(problem);
    whileBusy(submit, () => signIn(formValues(inputs)).then(onSignedIn), showError);
  }
  return h(
    "form.stack",
    { onsubmit },
    h("div", h("h1", "Sign in"), h("p.muted", `to the store at ${location.host}`)),
    notice && banner("info", notice),
    providerButtons(),
    segmented("Sign in with", {
      options: Object.entries(METHODS).map(([name, { label }]) => [name, label]),
      value: "password",
      onchange(method) {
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
