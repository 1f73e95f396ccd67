// The choice between the light and the dark theme. By default, the operating system decides.

import { h } from "../lib/dom.js";
import { icon } from "../ui/icons.js";

const STORAGE_KEY = "storectl.theme";
const THEMES = [
  { name: "system", label: "System theme", icon: "screen" },
  { name: "light", label: "Light theme", icon: "sun" },
  { name: "dark", label: "Dark theme", icon: "moon" },
];

/** Applies the theme that was last chosen in this browser. */
export function applyStoredTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(STORAGE_KEY) ?? "system";
}

/** Returns the control that chooses the theme. */
export function themeSwitch() {
  const choice = (theme) =>
    h(
      "label",
      { title: theme.label },
      h("input", {
        type: "radio",
        name: "theme",
        "aria-label": theme.label,
        checked: theme.name === document.documentElement.dataset.theme,
        onchange() {
          localStorage.setItem(STORAGE_KEY, theme.name);
          applyStoredTheme();
        },
      }),
      h("span", icon(theme.icon)),
    );
  return h("div.segmented", { role: "radiogroup", "aria-label": "Theme" }, THEMES.map(choice));
}
