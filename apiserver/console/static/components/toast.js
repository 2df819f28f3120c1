// A message about a write. It outlasts the page on which the write began.

import { text } from "../dom.js";
import { button, notice } from "../widgets.js";

const TOAST_MS = 6000;

/**
 * Replaces the previous message. A warning stays until the user dismisses it.
 * @param {"ok" | "info" | "warn"} tone
 * @param {string} message
 */
export function toast(tone, message) {
  const element = notice(tone, text(message));
  element.classList.add("toast");
  document.querySelector(".toast")?.remove();
  document.body.append(element);

  const remove = () => element.remove();
  if (tone === "warn") element.append(button("Dismiss", remove));
  else setTimeout(remove, TOAST_MS);
}
