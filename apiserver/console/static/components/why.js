// The explanation of an object's state, as `stoa why` prints it, with links to what it names.

import { poll } from "../api/poll.js";
import { ApiError, get } from "../api.js";
import { h, text, update } from "../dom.js";
import { withLocalTimes, withoutEscapes } from "../format.js";
import { objectLink } from "../router.js";
import { errorState, loading } from "../widgets.js";

/** @typedef {import("../types/why.js").Why} Why */
/** @typedef {import("../types/why.js").Finding} Finding */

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
export function explanation({ finding }) {
  const rows = withDepths(finding.children, 0);
  // A summary that only names the object would repeat the page's title, so the next row replaces it.
  const headline = finding.reason === "Exists" ? rows.shift()?.finding : finding;
  const items = rows.map((row) => {
    const style = { "--depth": row.depth };
    const attributes = row.finding.reason === "Log" ? { class: "mono", style } : { style };
    return h("li", attributes, sentence(row.finding));
  });
  return [
    h("p", { class: "why-summary" }, headline && sentence(headline)),
    items.length > 0 && h("ul", null, items),
  ];
}

/**
 * Lists each finding before its descendants, with its level of nesting.
 * @param {Finding[]} findings
 * @param {number} depth
 * @returns {{finding: Finding, depth: number}[]}
 */
export function withDepths(findings, depth) {
  return findings.flatMap((finding) => [
    { finding, depth },
    ...withDepths(finding.children, depth + 1),
  ]);
}

/** @param {Finding} finding */
function sentence({ parts, reason }) {
  // A log is the program's own text.
  const shown = reason === "Log" ? String : withLocalTimes;
  return parts.map((part) => {
    if (part.type === "Code") return h("code", null, text(part.text));
    if (part.type !== "Link") return text(shown(withoutEscapes(part.text)));
    const type = part.group ? `${part.resource}.${part.group}` : part.resource;
    return h("a", { href: objectLink(type, part.namespace, part.name) }, text(part.text));
  });
}
