// An array's failures by reason and by host, and the distributions of its times and memory.

import { poll } from "../../api/poll.js";
import { get } from "../../api.js";
import { h, text, update } from "../../dom.js";
import { bytes, count, number, percent, runTime } from "../../format.js";
import { card, errorState, loading, notice, table } from "../../widgets.js";
import { filterLink } from "./filter.js";

/** @typedef {import("../../types/array.js").ArrayStatistics} ArrayStatistics */
/** @typedef {import("../../types/array.js").FailureGroups} FailureGroups */

const DELETED_ROWS = "A part of the array's history has been deleted, so some runs are missing.";

/**
 * The server reads every row for these, so they are requested again only after the Job has changed.
 * @param {import("../../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function statisticsCards(live, signal) {
  const problem = h("div", { class: "notices" });
  const cards = h("div", { class: "columns" }, loading());
  let loadedVersion = "";
  poll(signal, async () => {
    const version = live.object.metadata.resourceVersion;
    if (version === loadedVersion) return true;
    try {
      /** @type {ArrayStatistics} */
      const statistics = await get(`${live.path}/statistics`, signal);
      loadedVersion = version;
      update(problem, statistics.hasDeletedRows && notice("warn", DELETED_ROWS));
      update(cards, cardsOf(statistics));
      return true;
    } catch (error) {
      cards.querySelector(".loading")?.remove();
      update(problem, errorState(error));
      return false;
    }
  });
  return [problem, cards];
}

/** @param {ArrayStatistics} statistics */
function cardsOf({ reasons, hosts, runMilliseconds, peakMemoryBytes }) {
  const reasonRows = reasons.groups.map(({ name, failed }) => [
    groupLink(name, { reason: name, host: null }),
    number(failed),
  ]);
  const hostRows = hosts.groups.map(({ name, failed, finished }) => [
    groupLink(name, { host: name, reason: null }),
    number(failed),
    `${percent(failed / (failed + finished))} of ${number(failed + finished)}`,
  ]);
  return [
    failureCard("Failures by reason", ["Reason", "Failed"], reasonRows, reasons),
    failureCard("Failures by host", ["Host", "Failed", "Rate"], hostRows, hosts),
    distributionCard("Run time", runMilliseconds, runTime),
    distributionCard("Peak memory", peakMemoryBytes, bytes),
  ];
}

/**
 * @param {string} name
 * @param {import("../../router.js").Params} filter
 */
function groupLink(name, filter) {
  return h("a", { href: filterLink({ ...filter, state: "Failed", indexes: null }) }, text(name));
}

/**
 * @param {string} title
 * @param {string[]} headings
 * @param {import("../../dom.js").Child[][]} rows
 * @param {FailureGroups} failures
 */
function failureCard(title, headings, rows, { groups, omitted }) {
  if (rows.length === 0) return null;
  const keys = groups.map(({ name }) => name);
  const more = omitted > 0 && h("p", { class: "muted" }, `and ${number(omitted)} more`);
  return card(title, table(title, headings, rows, keys), more);
}

/**
 * @param {string} title
 * @param {import("../../types/array.js").Distribution | null} distribution
 * @param {(value: number) => string} format
 */
function distributionCard(title, distribution, format) {
  if (!distribution) return null;
  const { min, median, p95, max, bins, isLogarithmic } = distribution;
  const highest = Math.max(...bins.map((bin) => bin.count));
  const bars = bins.map((bin) => {
    const height = bin.count > 0 ? `max(2px, ${(100 * bin.count) / highest}%)` : 0;
    const title = `${format(bin.min)} to ${format(bin.max)}: ${count(bin.count, "index", "indexes")}`;
    return h("div", { title, style: { height } });
  });
  const scale = [format(min), isLogarithmic && "logarithmic scale", format(max)];
  return card(
    title,
    h("p", null, `Median ${format(median)}, 95% up to ${format(p95)}, maximum ${format(max)}`),
    h("div", { class: "histogram", role: "img", "aria-label": `Histogram: ${title}` }, bars),
    h(
      "div",
      { class: "row muted" },
      scale.map((label) => h("span", null, label)),
    ),
  );
}
