// Shows the page that the address names, with its loading and error states.

import { ApiError } from "../lib/api.js";
import { fill } from "../lib/dom.js";
import { currentAddress, matchPath, refresh } from "../lib/router.js";
import { caller } from "../lib/session.js";
import { allowedRoutes, ROUTES } from "../pages/routes.js";
import { closeDialogs } from "../ui/dialog.js";
import { card, pageHeader } from "../ui/layout.js";
import { errorState, loadingState } from "../ui/states.js";

const LOADING_DELAY_MS = 200; // a page that is ready sooner appears without a placeholder

/** Keeps `main` in step with the address until `signal` aborts. `onRoute` learns of each route. */
export function showPages(main, signal, onRoute) {
  let [visit, shownHash] = [new AbortController(), null];
  async function show() {
    const { path, query } = currentAddress();
    if (path === "/") return location.replace(`#${(allowedRoutes()[0] ?? ROUTES[0]).path}`);
    const route = ROUTES.find((candidate) => matchPath(candidate.path, path));
    const [isNew, isFirst] = [location.hash !== shownHash, shownHash === null];
    visit.abort();
    [visit, shownHash] = [new AbortController(), location.hash];
    const page = { query, signal: AbortSignal.any([signal, visit.signal]) };
    if (isNew) closeDialogs();
    onRoute(route);
    const timer = setTimeout(() => {
      if (isNew && !page.signal.aborted) fill(main, loadingState());
    }, LOADING_DELAY_MS);
    const content = await renderRoute(route, path, page);
    clearTimeout(timer);
    if (page.signal.aborted) return;
    fill(main, content);
    document.title = `${main.querySelector("h1")?.textContent ?? route.title} · storectl`;
    if (isNew) scrollTo(0, 0);
    if (isNew ? !isFirst : document.activeElement === document.body)
      main.focus({ preventScroll: true });
  }
  addEventListener("hashchange", show, { signal });
  show();
}

async function renderRoute(route, path, page) {
  try {
    if (!route) throw new ApiError(404, "The console has no page at this address.");
    if (!allowedRoutes().includes(route)) {
      if (!caller().has_quorum) throw new ApiError(503, "This page needs a quorum of the drives.");
      throw new ApiError(403, `This page needs a policy that allows \`${route.action}\`.`);
    }
    const { render } = await route.load().catch(explainLoadFailure);
    return await render({ ...page, params: matchPath(route.path, path) });
  } catch (error) {
    if (page.signal.aborted) return null;
    const retry = error.needsReload ? () => location.reload() : refresh;
    return [
      pageHeader({ title: route?.title ?? "Not found" }),
      card({}, errorState(error, route && retry)),
    ];
  }
}

// A browser never fetches a module again once that has failed, so only a new document can retry.
function explainLoadFailure(error) {
  if (!(error instanceof TypeError)) throw error;
  const failure = new ApiError(0, `The page could not be loaded from ${location.host}.`);
  throw Object.assign(failure, { needsReload: true });
}
