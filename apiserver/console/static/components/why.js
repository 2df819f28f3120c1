// The explanation of an object's state, as `stoa why` prints it, with links to what it names.

import { poll } from "../api/poll.js";
import { ApiError, get } from "../api.js";
import { h, text, update } from "../dom.js";
import { objectLink } from "../router.js";
import { errorState, loading } from "../widgets.js";

/** @typedef {import("../types/why.js").Why} Why */
/** @typedef {import("../types/why.js").WhyReference} WhyReference */

/**
 * @param {{path: string, onLoad?: (why: Why) => void}} options `path` is the object's API path
 * @param {AbortSignal} signal
 * @returns {HTMLElement & {refresh: () => void}} call `refresh` when the object changes
 */
export function whyPanel({ path, onLoad }, signal) {
  const panel = h("div", { class: "why" }, loading());
  /** @type {Why | null} */
  let why = null;
  const refresh = poll(signal, async () => {
    let failure = null;
    try {
      why = await get(`${path}/why`, signal);
      if (why) onLoad?.(why);
    } catch (error) {
      failure = errorState(error);
      // Through an outage the last explanation is still useful, but not once the object is gone.
      if (error instanceof ApiError && [403, 404].includes(error.code)) why = null;
    }
    if (!signal.aborted) update(panel, failure, why && explanation(why));
    return !failure;
  });
  return Object.assign(panel, { refresh });
}

/** @param {Why} why */
export function explanation(why) {
  const { references } = why;
  // A summary that is only KIND/NAME would repeat the page's title.
  const [summary = "", ...lines] = why.summary.includes(" ")
    ? [why.summary, ...why.lines]
    : why.lines;
  const items = lines.map((line) => {
    const content = line.trimStart();
    const style = { "--depth": (line.length - content.length) / 2 };
    if (content.startsWith("log: ")) return h("li", { class: "mono", style }, text(content));
    return h("li", { style }, linked(content, references));
  });
  return [
    h("p", { class: "why-summary" }, linked(summary, references)),
    items.length > 0 && h("ul", null, items),
  ];
}

/**
 * Turns the words that name an object into links, and text in backquotes into code.
 * @param {string} line
 * @param {WhyReference[]} references
 */
function linked(line, references) {
  const byText = new Map(references.map((reference) => [reference.text, reference]));
  const names = [...byText.keys()].map((words) => words.replace(/[^\w ]/g, "\\$&"));
  const name = `(?<![\\w./-])(?:${names.join("|") || "(?!)"})(?![\\w./-])`;
  // The captured separators are the odd parts.
  return line.split(new RegExp(`(\`[^\`]+\`|${name})`)).map((part, index) => {
    if (index % 2 === 0) return part && text(part);
    const to = byText.get(part);
    if (!to) return h("code", null, text(part.slice(1, -1)));
    const type = to.group ? `${to.resource}.${to.group}` : to.resource;
    return h("a", { href: objectLink(type, to.namespace, to.name) }, text(part));
  });
}
