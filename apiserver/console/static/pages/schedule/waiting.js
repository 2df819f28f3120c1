// The work that waits: the list that `stoa queue` prints.

import { h, text } from "../../dom.js";
import { number, withLocalTimes } from "../../format.js";
import { badge, emptyState, since, table } from "../../widgets.js";
import { relativeTime, requestText, workLink } from "./cells.js";

const HEADINGS = ["Position", "Work", "Pool", "Request", "Waited", "Cause", "Expected start"];

/** @type {Record<string, import("../../widgets.js").Tone>} */
const TONES = {
  Confirmed: "ok",
  NeverMet: "bad",
  NotNeeded: "neutral",
  WaitingForParent: "info",
};

/**
 * @param {import("../../types/queue.js").Queue} queue
 * @param {string} shownNamespace
 */
export function waitingWork({ time, items, omitted }, shownNamespace) {
  if (items.length === 0) return [emptyState("No work is waiting")];
  const rows = items.map((item) => [
    item.position ?? "–",
    [
      workLink(item),
      item.count > 1 && ` (${number(item.count)})`,
      !shownNamespace && h("div", { class: "muted" }, text(item.namespace)),
    ],
    text(item.pool),
    requestText(item.request),
    since(item.since),
    [badge(item.cause, TONES[item.cause] ?? "warn"), " ", text(withLocalTimes(item.message))],
    item.expectedStart
      ? relativeTime(item.expectedStart, Date.parse(time))
      : h("span", { class: "muted" }, "unknown"),
  ]);
  return [
    h("div", { class: "waiting-work" }, table("Waiting work", HEADINGS, rows)),
    omitted > 0 && h("p", { class: "muted" }, `Not shown: ${number(omitted)} more.`),
  ];
}
