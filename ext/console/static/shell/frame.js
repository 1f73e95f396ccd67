// The frame around all pages: the navigation, and who is signed in.

import { fill, h } from "../lib/dom.js";
import { caller, may } from "../lib/session.js";
import { takeUnfinished } from "../lib/unfinished.js";
import { allowedRoutes } from "../pages/routes.js";
import { button } from "../ui/button.js";
import { icon } from "../ui/icons.js";
import { toast } from "../ui/toast.js";
import { forkNotice } from "./fork-notice.js";
import { healthLight } from "./health-light.js";
import { showPages } from "./pages.js";
import { themeSwitch } from "./theme.js";

/** Shows the frame and the current page in `app`, until `signal` aborts. */
export function openShell(app, { signal, onSignOut }) {
  const main = h("main.page", { tabindex: -1 });
  const links = allowedRoutes()
    .filter((route) => route.icon)
    .map((route) => h("a", { href: `#${route.path}` }, icon(route.icon), route.title));
  const toggle = button("Menu", {
    icon: "menu",
    iconOnly: true,
    kind: "quiet sidebar-toggle",
    "aria-expanded": false,
    onclick: () => (toggle.ariaExpanded = toggle.ariaExpanded !== "true"),
  });
  const sidebar = h(
    "header.sidebar",
    button("Skip to the page", { kind: "skip-link", onclick: () => main.focus() }),
    h("div.sidebar-top", brand(), may("admin:GetClusterStatus") && healthLight(signal), toggle),
    forkNotice(signal),
    h(
      "div.sidebar-content",
      h(
        "nav",
        { "aria-label": "Main", onclick: () => (toggle.ariaExpanded = false) },
        links,
        h("a", { href: "docs/README.md", target: "_blank" }, icon("file"), "Documentation"),
      ),
      !caller().has_quorum && h("p.hint", "The other pages return with the quorum."),
      themeSwitch(),
      account(onSignOut),
    ),
  );
  fill(app, h("div.shell", sidebar, main));
  const notice = takeUnfinished();
  if (notice) toast(notice, "warning", { isLasting: true });
  showPages(main, signal, (route) => {
    for (const link of links) {
      link.ariaCurrent = link.hash === `#${route?.under ?? route?.path}` ? "page" : null;
    }
  });
}

/** Returns the logo with the name of the product. */
export function brand() {
  return h("div.brand", h("img", { src: "static/logo.svg", alt: "" }), "storectl");
}

function account(onSignOut) {
  const { name, user, account } = caller();
  const shown = user || name;
  return h(
    "div.account",
    h("span.avatar", { "aria-hidden": true }, shown[0]),
    h("div", h("strong", shown), h("span", user ? `User of account ${account}` : "Root key")),
    button("Sign out", { icon: "signOut", iconOnly: true, kind: "quiet", onclick: onSignOut }),
  );
}
