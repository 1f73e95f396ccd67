// The address of a page is in the fragment of the URL, as in `#/objects/photos?prefix=2024/`. The
// server therefore has one document to serve, and object keys never pass through its path handling.

/** Returns the link to a page. Empty values are left out of the query. */
export function href(path, query = {}) {
  const entries = Object.entries(query).filter(([, value]) => value != null && value !== "");
  return `#${path}${entries.length ? `?${new URLSearchParams(entries)}` : ""}`;
}

/** Opens a page, or renders it again if it is open already. */
export function navigate(path, query = {}) {
  if (location.hash === href(path, query)) refresh();
  else location.hash = href(path, query);
}

/** Renders the current page again. Its old content stays visible until the new one is ready. */
export function refresh() {
  dispatchEvent(new Event("hashchange"));
}

/** Stores the state of the current page, such as its filters, in the address without rendering. */
export function rememberQuery(query) {
  history.replaceState(null, "", href(currentAddress().path, query));
}

/** Returns the `path` and the `query` of the current page. */
export function currentAddress() {
  const [, path, search] = /^#?([^?]*)\??(.*)$/s.exec(location.hash);
  return { path: path || "/", query: Object.fromEntries(new URLSearchParams(search)) };
}

/** Returns the parameters of a path that matches a pattern such as "/buckets/:bucket", or null. */
export function matchPath(pattern, path) {
  const match = new RegExp(`^${pattern.replace(/:(\w+)/g, "(?<$1>[^/]+)")}/?$`).exec(path);
  if (!match) return null;
  try {
    const entries = Object.entries(match.groups ?? {});
    return Object.fromEntries(entries.map(([name, text]) => [name, decodeURIComponent(text)]));
  } catch {
    return null; // a malformed escape sequence
  }
}
