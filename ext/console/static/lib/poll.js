// Repeats requests while their page is open and its tab is visible.

const wakeUps = new EventTarget();
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) pollNow();
});

/**
 * Calls `step` again and again, with a pause of `seconds` after each call, until `signal` aborts.
 * Errors go to `onError`, and do not end the loop.
 */
export async function poll(signal, seconds, step, onError) {
  while (!signal.aborted) {
    try {
      await step();
    } catch (error) {
      if (!signal.aborted) onError(error);
    }
    do await pause(signal, seconds);
    while (document.hidden && !signal.aborted);
  }
}

/** Ends the pause of all loops, so that the page shows the effect of a change at once. */
export function pollNow() {
  wakeUps.dispatchEvent(new Event("wake"));
}

/** Returns a function that calls `action` once the calls to it have paused, as when typing ends. */
export function debounce(action, seconds = 0.25) {
  let timer;
  return () => {
    clearTimeout(timer);
    timer = setTimeout(action, seconds * 1000);
  };
}

function pause(signal, seconds) {
  return new Promise((resolve) => {
    const listeners = new AbortController();
    const end = () => {
      clearTimeout(timer);
      listeners.abort();
      resolve();
    };
    const timer = setTimeout(end, seconds * 1000);
    signal.addEventListener("abort", end, { signal: listeners.signal });
    wakeUps.addEventListener("wake", end, { signal: listeners.signal });
  });
}
