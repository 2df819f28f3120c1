// How many indexes of an array are in each state, and a map of where they are.

import { h, text } from "../../dom.js";
import { count, number } from "../../format.js";
import { linkWith } from "../../router.js";
import { currentFilter, filterLink, STATE_CLASSES, stateBadge } from "./filter.js";

/** @typedef {import("../../types/array.js").IndexPage} IndexPage */
/** @typedef {import("../../types/array.js").StateCounts} StateCounts */

const MAP_PROPS = {
  class: "index-map",
  role: "group",
  "aria-label": "Map of the indexes",
  tabindex: 0,
  onclick: openSquare,
  onkeydown: onMapKey,
};

/** @param {IndexPage} page */
export function progress({ counts, remainder, map }) {
  const summary = `${number(counts.Finished ?? 0)} of ${number(total(counts))} finished`;
  const links = statesOf(counts).map(({ state, amount }) => {
    const isChosen = currentFilter().state === state;
    const href = filterLink({ state: isChosen ? null : state, reason: null, host: null });
    const props = { href, key: state, "aria-current": isChosen && "true" };
    return h("a", props, stateBadge(state, `${number(amount)} ${state}`));
  });
  return [
    h(
      "div",
      { class: "row" },
      h("strong", null, summary),
      links,
      remainder && h("span", { class: "muted" }, text(remainder)),
    ),
    h("div", { class: "bar", role: "img", "aria-label": describe(counts) }, segments(counts)),
    indexMap(map),
  ];
}

/**
 * The map is one stop for Tab, and the arrow keys move among its squares.
 * @param {IndexPage["map"]} cells
 */
function indexMap(cells) {
  const [start] = cells;
  if (!start) return null;
  const squares = cells.map(({ first, last, counts }) => {
    const indexes = first === last ? `${first}` : `${first}-${last}`;
    const href = first === last ? linkWith({ index: first }) : filterLink({ indexes });
    const title = `${indexes}: ${describe(counts)}`;
    const props = { role: "link", title, tabindex: -1, "data-href": href };
    return h("div", props, segments(counts));
  });
  const size = total(start.counts);
  const label = `Indexes ${start.first} to ${cells.at(-1)?.last}`;
  const hint =
    size > 1 ? `Each square has ${count(size, "index", "indexes")}. Click one to enlarge it.` : "";
  return [
    h("div", MAP_PROPS, squares),
    h(
      "p",
      { class: "muted" },
      `${label}. ${hint || "Click a square to open its index."} `,
      currentFilter().indexes && h("a", { href: filterLink({ indexes: null }) }, "Show all"),
    ),
  ];
}

/** @param {Event} event */
function openSquare({ target }) {
  const href =
    target instanceof Element && target.closest("[data-href]")?.getAttribute("data-href");
  if (href) location.assign(href);
}

/** @param {KeyboardEvent} event */
function onMapKey(event) {
  if (event.key === "Enter") return openSquare(event);
  const map = /** @type {HTMLElement} */ (event.currentTarget);
  const columns = getComputedStyle(map).gridTemplateColumns.split(" ").length;
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
  if (!step) return;
  event.preventDefault();
  const squares = /** @type {HTMLElement[]} */ ([...map.children]);
  const at = squares.indexOf(/** @type {HTMLElement} */ (event.target));
  squares[at < 0 ? 0 : at + step]?.focus();
}

/** @param {StateCounts} counts */
function segments(counts) {
  return statesOf(counts).map(({ style, amount }) =>
    h("div", { class: style, style: { "flex-grow": amount } }),
  );
}

/** @param {StateCounts} counts */
function describe(counts) {
  return statesOf(counts)
    .map(({ state, amount }) => `${number(amount)} ${state}`)
    .join(", ");
}

/** @param {StateCounts} counts */
function total(counts) {
  return statesOf(counts).reduce((sum, { amount }) => sum + amount, 0);
}

/** @param {Record<string, number | undefined>} counts */
function statesOf(counts) {
  return Object.entries(STATE_CLASSES).flatMap(([state, style]) => {
    const amount = counts[state];
    return amount ? { state, style, amount } : [];
  });
}
