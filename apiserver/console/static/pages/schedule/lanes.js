// The schedule's chart: a lane for each agent, below their sum and the time axis.

import { h, text } from "../../dom.js";
import { count, parseQuantity, percent, quantity } from "../../format.js";
import { timeAxis } from "./axis.js";
import { blockTable, drawBlock, legend } from "./blocks.js";
import { layOut } from "./layout.js";
import { totalAreas } from "./total.js";

/** @typedef {import("./axis.js").TimeAxis} TimeAxis */
/** @typedef {import("./layout.js").Lane} Lane */

/**
 * @typedef {object} ChartView
 * @property {string} resource The one that heights show.
 * @property {number} seconds How far ahead; 0 fits the work.
 * @property {string} opened The agent whose work is listed.
 * @property {(agent: string) => void} open
 */

/** The lanes share this height by their capacity, within the bounds below. */
const LANES_PX = 480;
const LANE_PX_MAX = 192;
const LANE_PX_MIN = 12;

/** A lower lane has space only for the agent's name, and its blocks are too thin to click. */
const TWO_LINES_PX = 36;

/** The label of a tick that is nearer to an edge, in percent, would be cut or cover "now". */
const EDGE = 6;

const BY_NAME = new Intl.Collator("en", { numeric: true });

/**
 * @param {import("../../types/queue.js").AgentTimeline[]} agents
 * @param {number} now the server's time
 * @param {ChartView} view
 */
export function scheduleChart(agents, now, view) {
  const lanes = agents.map((agent) => layOut(agent, view.resource, now));
  // Agents with plans are what the reader looks for, and could be far down among hundreds.
  const isLong = lanes.length * LANE_PX_MIN > LANES_PX;
  const rank = (/** @type {Lane} */ { blocks }) =>
    Number(isLong && !blocks.some(({ from, isOther }) => from > now && !isOther));
  lanes.sort((a, b) => rank(a) - rank(b) || BY_NAME.compare(a.agent.name, b.agent.name));
  const blocks = lanes.flatMap((lane) => lane.blocks);
  const axis = timeAxis(now, view.seconds, blocks);
  const capacities = lanes.map((lane) => lane.capacity);
  const capacity = capacities.reduce((sum, one) => sum + one, 0);
  const smallest = Math.min(...capacities.filter((one) => one > 0));
  const wanted = Math.max(LANES_PX / capacity, LANE_PX_MIN / smallest);
  const highest = isLong ? 2 * LANE_PX_MIN : LANE_PX_MAX;
  const pxPerUnit = Math.min(wanted, highest / Math.max(...capacities));
  const rows = lanes.map((lane) => laneRow(lane, lane.capacity * pxPerUnit || 0, axis, view));
  const total = lanes.length > 1 && capacity > 0 && totalRow(lanes, capacity, axis, view.resource);
  return [
    h(
      "div",
      { class: "lanes", tabindex: 0, role: "group", "aria-label": "Lanes" },
      h("div", { class: "lanes-head" }, axisRow(axis), total, gridLines(axis)),
      h("div", { class: "lanes-body" }, rows, gridLines(axis)),
    ),
    legend(blocks.filter(({ from }) => from < axis.to)),
  ];
}

/** @param {TimeAxis} axis */
function axisRow(axis) {
  const labels = axis.ticks
    .filter(({ at }) => Math.abs(axis.place(at) - 50) < 50 - EDGE)
    .map(({ at, label }) => h("span", { style: { left: `${axis.place(at)}%` } }, label));
  const zone = new Intl.DateTimeFormat().resolvedOptions().timeZone;
  const ticks = h("div", { "aria-hidden": "true" }, h("b", null, "now"), labels);
  return h(
    "div",
    { class: "lane lane-axis" },
    h("div", { class: "lane-name" }, h("small", null, zone)),
    ticks,
  );
}

/** @param {TimeAxis} axis */
function gridLines(axis) {
  const lines = axis.ticks.map(({ at }) => h("i", { style: { left: `${axis.place(at)}%` } }));
  return h("div", { class: "lane-grid", key: "/grid" }, lines);
}

/**
 * @param {Lane[]} lanes
 * @param {number} capacity
 * @param {TimeAxis} axis
 * @param {string} resource
 */
function totalRow(lanes, capacity, axis, resource) {
  const blocks = lanes.flatMap((lane) => lane.blocks);
  const parts = Object.entries(presentAmounts(lanes, axis.now, resource))
    .filter(([label, amount]) => label === "allocated" || amount > 0)
    .map(([label, amount]) => h("small", null, `${percent(amount / capacity)} ${label}`));
  const name = [
    h("b", null, count(lanes.length, "agent")),
    h("small", null, quantity(resource, capacity)),
    parts,
  ];
  return h(
    "div",
    { class: "lane lane-total" },
    h("div", { class: "lane-name" }, name),
    h("div", { class: "lane-track", "aria-hidden": "true" }, totalAreas(blocks, capacity, axis)),
  );
}

/**
 * As on the overview, only what tasks request is allocated. They may run within a reservation.
 * @param {Lane[]} lanes
 * @param {number} now
 * @param {string} resource
 */
function presentAmounts(lanes, now, resource) {
  const present = lanes.flatMap((lane) => lane.blocks).filter(({ from }) => from === now);
  /** @param {string} type */
  const sum = (type) =>
    present.reduce((all, { work, amount }) => all + (work.type === type ? amount : 0), 0);
  const offered = lanes.reduce(
    (all, { agent }) => all + parseQuantity(agent.offered?.[resource]),
    0,
  );
  return { allocated: sum("Running"), reserved: sum("Reserved"), offered };
}

/**
 * @param {Lane} lane
 * @param {number} heightPx
 * @param {TimeAxis} axis
 * @param {ChartView} view
 */
function laneRow(lane, heightPx, axis, { resource, opened, open }) {
  const { name, unschedulable, state, offered = {} } = lane.agent;
  const isOpen = name === opened;
  const height = isOpen ? LANE_PX_MAX : Math.max(Math.round(heightPx), LANE_PX_MIN);
  const isLow = height < TWO_LINES_PX;
  const facts = [
    quantity(resource, lane.capacity),
    ...(unschedulable ? [state] : []),
    ...(offered[resource] ? [`${quantity(resource, offered[resource])} offered`] : []),
  ];
  const props = {
    type: "button",
    class: "lane-name",
    title: `${name}: ${facts.join(", ")}`,
    "aria-expanded": String(isOpen),
    onclick: () => open(isOpen ? "" : name),
  };
  const shown = lane.blocks.filter(({ from }) => from < axis.to);
  const blocks = shown.map((block) => drawBlock(block, lane.capacity, axis, !isLow));
  const classes = ["lane", isLow && "low", unschedulable && "unschedulable"];
  return h(
    "div",
    { key: name, class: classes.filter(Boolean).join(" "), style: { "--height": `${height}px` } },
    h("button", props, text(name), !isLow && facts.map((fact) => h("small", null, fact))),
    h("div", { class: "lane-track" }, blocks),
    isOpen && h("div", { class: "lane-table" }, blockTable(lane, axis.now)),
  );
}
