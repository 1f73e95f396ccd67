// Who is signed in. The session itself is a cookie that scripts cannot read.

import { api } from "./api.js";

let current = null;

/** Returns the signed-in caller as `GET /caller` describes it, or null. */
export function caller() {
  return current;
}

/**
 * Returns whether the caller's policies allow an action such as "admin:ReplaceDrive". This only
 * decides what the console offers; the server checks each request again.
 */
export function may(action) {
  return current?.actions.includes(action) ?? false;
}

/** Asks the server who is signed in. Resolves to null if there is no session. */
export async function loadCaller() {
  try {
    current = await api.get("/caller");
  } catch (error) {
    if (error.status !== 401) throw error;
    current = null;
  }
  return current;
}

/**
 * Asks the server again, and resolves to whether the caller or their permissions have changed. A
 * node without a quorum knows only some of the permissions, so its answer is ignored.
 */
export async function refreshCaller() {
  const [before, now] = [current, await api.get("/caller")];
  if (!now.has_quorum) return false;
  current = now;
  return now.name !== before.name || now.actions.join() !== before.actions.join();
}

/** Begins a session with `{user, password, is_ldap}`. The first two may be a key pair. */
export async function signIn(credentials) {
  current = await api.post("/session", credentials);
}

/** Ends the session on all nodes. */
export async function signOut() {
  await api.delete("/session");
}
