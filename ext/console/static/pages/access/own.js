// The caller's own password and access keys.

import { api, ApiError } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { caller, may, signIn } from "../../lib/session.js";
import { button } from "../../ui/button.js";
import { editDialog } from "../../ui/edit.js";
import { field } from "../../ui/form.js";
import { createKey, keyTable, removeKeyItem } from "./keys.js";
import { addButton } from "./lists.js";

const MIN_PASSWORD_LENGTH = 8;

/** Loads the tab. */
export async function ownTab(signal) {
  const actions = ({ access_key: key }) => [
    may("admin:RemoveOwnAccessKey") && removeKeyItem("/own/key/remove", key),
  ];
  return {
    description: `The password and the access keys of ${caller().user}.`,
    actions: [
      may("admin:ChangeOwnPassword") &&
        button("Change password", { icon: "lock", onclick: changePassword }),
      addButton("admin:CreateOwnAccessKey", "Create access key", () =>
        createKey("/own/key/create", {}),
      ),
    ],
    content: keyTable(await api.get("/own/keys", {}, { signal }), { actions }),
  };
}

/** Returns the input "password" for a new password. */
export function newPasswordField(label, attributes) {
  return field(label, {
    name: "password",
    type: "password",
    autocomplete: "new-password",
    required: true,
    minlength: MIN_PASSWORD_LENGTH,
    hint: `At least ${MIN_PASSWORD_LENGTH} characters.`,
    ...attributes,
  });
}

function changePassword() {
  const { user } = caller();
  async function action({ old, password, repeated }) {
    if (password !== repeated) throw new ApiError(400, "The new passwords differ.");
    await api.post("/own/password", { old_password: old, password });
    await signIn({ user, password }); // the change has ended this session, too
  }
  return editDialog({
    title: "Change your password",
    body: [
      h(
        "p",
        "This ends your other sessions, and the share links and tokens that you have made in them. Your access keys keep working.",
      ),
      field("Current password", {
        name: "old",
        type: "password",
        autocomplete: "current-password",
        required: true,
      }),
      newPasswordField("New password"),
      newPasswordField("New password again", { name: "repeated", hint: null }),
    ],
    submit: "Change password",
    done: "Your password is changed.",
    action,
  });
}
