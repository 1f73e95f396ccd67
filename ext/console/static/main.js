// Starts the console, and alternates between the sign-in page and the signed-in shell.

import { apiEvents } from "./lib/api.js";
import { fill, h } from "./lib/dom.js";
import { sentence } from "./lib/format.js";
import { poll } from "./lib/poll.js";
import { loadCaller, refreshCaller, signOut } from "./lib/session.js";
import { openShell } from "./shell/frame.js";
import { askToSignIn } from "./shell/sign-in.js";
import { applyStoredTheme } from "./shell/theme.js";
import { closeDialogs } from "./ui/dialog.js";
import { errorState } from "./ui/states.js";

const CALLER_SECONDS = 15;
const SESSION_ENDED = "Your session has ended. Sign in again to continue where you were.";
const app = document.getElementById("app");

applyStoredTheme();
document.getElementById("toasts").showPopover();
if (!(await findSession())) await askToSignIn(app);
for (;;) {
  const notice = await runShell();
  if (notice) await askToSignIn(app, notice);
}

async function findSession() {
  for (;;) {
    try {
      return await loadCaller();
    } catch (error) {
      if (error.status === 503) return null; // some credentials can sign in without a quorum
      await new Promise((retry) => fill(app, h("main.alone", errorState(error, retry))));
    }
  }
}

// Resolves to the reason why the session has ended, or to null if its permissions have changed.
async function runShell() {
  const shell = new AbortController();
  const { signal } = shell;
  const notice = await new Promise((end) => {
    const checkCaller = async () => (await refreshCaller()) && end(null);
    apiEvents.addEventListener("unauthenticated", () => end(SESSION_ENDED), { signal });
    openShell(app, { signal, onSignOut: () => leave(end) });
    poll(signal, CALLER_SECONDS, checkCaller, () => {}); // the pages report a node that is down
  });
  shell.abort();
  closeDialogs();
  return notice;
}

async function leave(end) {
  try {
    await signOut();
    location.replace(location.pathname); // a new document holds nothing of the last user
  } catch (error) {
    if (!error.status) throw error; // the node has not answered, so the cookie is still there
    end(sentence(error.message));
  }
}
