// The choice between the light and the dark theme, kept in the browser.

import { select } from "../widgets.js";

const KEY = "stoa-theme";

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", applyTheme);

export function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(KEY) ?? "system";
  dispatchEvent(new Event("themechange"));
}

export function themePicker() {
  const options = [
    ["system", "System"],
    ["light", "Light"],
    ["dark", "Dark"],
  ];
  return select("Theme", options, localStorage.getItem(KEY) ?? "system", (theme) => {
    localStorage.setItem(KEY, theme);
    applyTheme();
  });
}
