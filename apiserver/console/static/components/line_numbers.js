// Line numbers beside a text area whose lines do not wrap.

import { h } from "../dom.js";

/**
 * Call `refresh` after setting the text from a script.
 * @param {HTMLTextAreaElement} input
 */
export function withLineNumbers(input) {
  const numbers = h("div");
  const gutter = h("div", { class: "code line-numbers", "aria-hidden": "true" }, numbers);
  let shown = 0;
  const refresh = () => {
    const lines = input.value.split("\n").length;
    if (lines === shown) return;
    shown = lines;
    numbers.textContent = Array.from({ length: lines }, (_, at) => at + 1).join("\n");
    gutter.style.setProperty("--digits", String(String(lines).length));
  };
  input.addEventListener("input", refresh);
  input.addEventListener("scroll", () => {
    numbers.style.translate = `0 ${-input.scrollTop}px`;
  });
  refresh();
  return { element: h("div", { class: "numbered" }, gutter, input), refresh };
}
