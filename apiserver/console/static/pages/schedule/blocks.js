// Draws and describes the blocks of a lane.

import { h, text } from "../../dom.js";
import { dateTime } from "../../format.js";
import { table } from "../../widgets.js";
import { relativeTime, requestText, workHref, workLink } from "./cells.js";

/** @typedef {import("./layout.js").Block} Block */

/** The style and the name of each type of work. */
const TYPES = {
  Running: ["running", "Running"],
  Expected: ["planned", "Planned"],
  Reserved: ["reserved", "Reserved"],
  Planned: ["reserved", "Reserved"],
  Held: ["held", "Held for waiting work"],
  Maintenance: ["maintenance", "Maintenance"],
};

const OTHERS = "Other tenants";

/** @param {Block} block */
export function styleOf({ work, isOther }) {
  if (!isOther) return TYPES[work.type][0];
  return work.type === "Running" ? "other" : "other-planned";
}

/** @param {Block[]} blocks */
export function legend(blocks) {
  const used = new Set(blocks.map(styleOf));
  const names = {
    ...Object.fromEntries(Object.values(TYPES)),
    other: OTHERS,
    "other-planned": "Planned or reserved for them",
  };
  const shown = Object.entries(names).filter(([style]) => used.has(style));
  const items = [...shown, ["free", "Free"]].map(([style, name]) =>
    h("li", null, h("i", { class: `block ${style}` }), name),
  );
  return h("ul", { class: "legend" }, items);
}

/** @param {Block} block */
function nameOf({ work, isOther }) {
  if (!("kind" in work)) return isOther ? OTHERS : "Further work";
  return work.kind ? `${work.kind}/${work.name}` : TYPES[work.type][1];
}

/** @param {Block} block */
function stateOf({ work }) {
  return "kind" in work && work.backfillUntil ? "Backfill" : TYPES[work.type][1];
}

/**
 * One element for each of the block's bands.
 * @param {Block} block
 * @param {number} capacity
 * @param {import("./axis.js").TimeAxis} axis
 * @param {boolean} isLink
 */
export function drawBlock(block, capacity, axis, isLink) {
  const { work, from, to } = block;
  const span = "kind" in work ? work : undefined;
  const left = axis.place(from);
  return block.bands.map(({ low, high }) => {
    const props = {
      class: `block ${styleOf(block)}${work.end ? "" : " open"}`,
      href: isLink && span && workHref(span),
      // Formatting the times of thousands of blocks would delay each update.
      onpointermove: (/** @type {Event} */ { currentTarget }) => {
        if (currentTarget instanceof HTMLElement) currentTarget.title = tooltip(block);
      },
      style: {
        left: `${left}%`,
        width: `${axis.place(to) - left}%`,
        bottom: `${(100 * low) / capacity}%`,
        height: `${(100 * (high - low)) / capacity}%`,
      },
    };
    const label = span && h("span", null, nameOf(block), " ", h("small", null, span.namespace));
    return h("a", props, label);
  });
}

/** @param {Block} block */
function tooltip(block) {
  const { work } = block;
  const lines = [
    `${nameOf(block)}: ${stateOf(block)}`,
    "kind" in work && work.namespace && `in ${work.namespace}`,
    requestText(work.request).textContent,
    work.start && `from ${dateTime(work.start)}`,
    work.end ? `until ${dateTime(work.end)}` : "no known end",
  ];
  return lines.filter(Boolean).join("\n");
}

/**
 * What a lane shows, as text. It also has the work that is too small or too late to be drawn.
 * @param {import("./layout.js").Lane} lane
 * @param {number} now
 */
export function blockTable({ agent, blocks }, now) {
  if (blocks.length === 0) return h("p", { class: "muted" }, "This agent is idle.");
  const rows = blocks.map((block) => {
    const { work } = block;
    const span = "kind" in work && work.kind ? work : undefined;
    return [
      span ? workLink(span) : nameOf(block),
      text(span?.namespace),
      stateOf(block),
      requestText(work.request),
      work.start && relativeTime(work.start, now),
      work.end ? relativeTime(work.end, now) : h("span", { class: "muted" }, "unknown"),
      span?.limit && relativeTime(span.limit, now),
    ];
  });
  const headings = ["Work", "Namespace", "State", "Request", "Start", "End", "Limit"];
  return table(`Work on ${agent.name}`, headings, rows);
}
