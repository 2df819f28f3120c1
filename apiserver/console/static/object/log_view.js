// Shows the end of a log as it grows, within a fixed amount of memory.

import { h } from "../dom.js";
import { throttled } from "../lifetime.js";

export const LINES_MAX = 2000;
const LINE_CHARS_MAX = 4000;
const RENDER_INTERVAL_MS = 100;

/**
 * A terminal's escape sequences: CSI, which includes colours; OSC, which sets titles and links; and
 * the short ones, such as the choice of a character set.
 */
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what it matches
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(\x07|\x1b\\)|\x1b[ -/]*[0-~]/g;

/** A progress bar ends each state with a carriage return alone. */
const LINE_END = /\r?\n|\r(?=[^\n])/;

/** @param {AbortSignal} signal */
export function logView(signal) {
  const element = h("div", {
    class: "code log",
    role: "log",
    "aria-label": "Log",
    "aria-live": "off",
    tabindex: 0,
  });
  /** Lines that are not on the page yet. @type {string[]} */
  let pending = [];
  /** The last line, until its newline arrives. */
  let partial = "";
  /** @type {HTMLElement | undefined} */
  let partialElement;
  const render = throttled(RENDER_INTERVAL_MS, signal, () => {
    const isAtEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 24;
    partialElement?.remove();
    partialElement = partial ? line(partial) : undefined;
    element.append(...pending.map(line), ...(partialElement ? [partialElement] : []));
    pending = [];
    for (let extra = element.childElementCount - LINES_MAX; extra > 0; extra--)
      element.firstChild?.remove();
    if (isAtEnd) element.scrollTop = element.scrollHeight;
  });
  return {
    element,
    append(/** @type {string} */ chunk) {
      // One more character than is shown marks a line as cut.
      const lines = (partial + chunk)
        .split(LINE_END)
        .map((one) => one.slice(0, LINE_CHARS_MAX + 1));
      partial = lines.pop() ?? "";
      pending = pending.concat(lines).slice(-LINES_MAX);
      render();
    },
    clear() {
      [pending, partial] = [[], ""];
      element.replaceChildren();
    },
  };
}

/** @param {string} raw */
function line(raw) {
  const shown = raw.slice(0, LINE_CHARS_MAX).replace(ESCAPES, "").replace(/\r$/, "");
  return h("div", null, shown, raw.length > LINE_CHARS_MAX && h("em", null, " … (line cut)"));
}
