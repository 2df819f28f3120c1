// Paints the tiles of the agent map. The larger a tile is, the more it shows.

import { visible } from "../../dom.js";
import { count } from "../../format.js";
import { describeAllocation, loadOf, RESOURCES } from "./agent_set.js";
import { SIZE_MIN } from "./tile_grid.js";

/** @typedef {import("./agent_set.js").Agent} Agent */
/** @typedef {import("./agent_set.js").Resource} Resource */
/** @typedef {import("./tile_grid.js").Rect} Rect */
/** @typedef {keyof typeof SHADES} Shade */
/** @typedef {{fill: string, ink: string}} TileColours */

/** The legend. style/agent_map.css has the colours, as `.shade-NAME`. */
export const SHADES = {
  idle: "Idle",
  low: "Below 25%",
  medium: "25–50%",
  high: "50–75%",
  higher: "75–95%",
  full: "Full",
  closed: "Not ready",
  lost: "Unreachable",
  none: "Has none",
};

/**
 * @param {Agent} agent
 * @param {Resource} resource
 * @returns {Shade}
 */
export function shadeOf(agent, resource) {
  if (agent.state !== "Ready") return agent.state === "Unreachable" ? "lost" : "closed";
  if (agent[resource].total === 0) return "none";
  const load = loadOf(agent, resource);
  const isUnused = resource === "gpus" ? load === 0 : agent.tasks === 0 && load < 0.25;
  if (isUnused) return "idle";
  if (load < 0.5) return load < 0.25 ? "low" : "medium";
  if (load < 0.95) return load < 0.75 ? "high" : "higher";
  return "full";
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {Rect} cell the tile and its gap
 * @param {Agent} agent
 * @param {Resource} resource
 * @param {TileColours} colours
 */
export function paintTile(context, cell, agent, resource, colours) {
  const tile = tileIn(cell);
  const size = Math.min(cell.width, cell.height);
  context.fillStyle = colours.fill;
  if (size < SIZE_MIN.mark) return context.fillRect(tile.x, tile.y, tile.width, tile.height);
  fillRounded(context, tile, Math.min(6, size / 8));
  context.fillStyle = colours.ink;
  context.strokeStyle = colours.ink;
  if (size >= SIZE_MIN.details) paintDetails(context, tile, agent);
  else if (size >= SIZE_MIN.name) paintName(context, tile, agent, resource);
  if (size < SIZE_MIN.details && agent.state !== "Ready") paintMark(context, tile, agent);
}

/**
 * Removes the gap, and aligns the edges with the screen's pixels so that small tiles stay sharp.
 * @param {Rect} cell
 * @returns {Rect}
 */
export function tileIn({ x, y, width, height }) {
  const ratio = devicePixelRatio;
  const snap = (/** @type {number} */ length) => Math.round(length * ratio) / ratio;
  const gap = width < 3 ? 0 : Math.min(8, Math.ceil(width / 14));
  const [left, top] = [snap(x), snap(y)];
  const [right, bottom] = [snap(x + width) - gap, snap(y + height) - gap];
  return { x: left, y: top, width: right - left, height: bottom - top };
}

/**
 * A dash or a cross, so that a state does not depend on colour alone.
 * @param {CanvasRenderingContext2D} context
 * @param {Rect} tile
 * @param {Agent} agent
 */
function paintMark(context, { x, y, width, height }, agent) {
  const slope = agent.state === "Unreachable" ? 0.17 : 0;
  context.lineWidth = Math.max(1, width / 16);
  context.beginPath();
  for (const rise of [slope, -slope]) {
    context.moveTo(x + width * 0.33, y + height * (0.5 - rise));
    context.lineTo(x + width * 0.67, y + height * (0.5 + rise));
  }
  context.stroke();
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {Rect} tile
 * @param {Agent} agent
 * @param {Resource} resource
 */
function paintName(context, { x, y, width, height }, agent, resource) {
  const line = { x: x + 6, width: width - 12, size: 11 };
  write(context, agent.name, { ...line, y: y + 17, weight: 600 });
  if (agent[resource].total === 0) return;
  write(context, `${Math.round(loadOf(agent, resource) * 100)}%`, { ...line, y: y + height - 8 });
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {Rect} tile
 * @param {Agent} agent
 */
function paintDetails(context, tile, agent) {
  const line = { x: tile.x + 10, width: tile.width - 20, size: 11 };
  const summary = `${agent.state} · ${count(agent.tasks, "task")}`;
  write(context, agent.name, { ...line, y: tile.y + 20, size: 13, weight: 600 });
  write(context, summary, { ...line, y: tile.y + 35 });
  const present = RESOURCES.filter(([resource]) => agent[resource].total > 0);
  present.forEach(([resource, label], index) => {
    const y = tile.y + tile.height - 17 - (present.length - 1 - index) * 22;
    const { used, total } = agent[resource];
    const amount = describeAllocation(resource, agent[resource]);
    const use = agent.use?.[resource];
    write(context, line.width > 215 ? `${label} allocated` : label, { ...line, y });
    if (line.width > 150) write(context, amount, { ...line, y, align: "right" });
    const track = { x: line.x, y: y + 4, width: line.width, height: 4 };
    context.globalAlpha = 0.22;
    fillRounded(context, track, 2);
    context.globalAlpha = 1;
    fillRounded(context, { ...track, width: track.width * Math.min(1, used / total) }, 2);
    // A mark across the bar shows the use.
    if (use === undefined) return;
    context.fillRect(track.x + (track.width - 2) * Math.min(1, use / total), track.y - 2, 2, 8);
  });
}

/**
 * Writes one line. A line that is too long loses its start, because hosts' names differ at the end.
 * @param {CanvasRenderingContext2D} context
 * @param {string} value
 * @param {{x: number, y: number, width: number, size: number, weight?: number, align?: "right"}} line
 */
function write(context, value, { x, y, width, size, weight = 400, align }) {
  context.font = `${weight} ${size}px system-ui, "Liberation Sans", sans-serif`;
  context.textAlign = align ?? "left";
  let shown = visible(value);
  while (shown.length > 2 && context.measureText(shown).width > width) shown = `…${shown.slice(2)}`;
  context.fillText(shown, align ? x + width : x, y);
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {Rect} rect
 * @param {number} radius
 */
function fillRounded(context, { x, y, width, height }, radius) {
  context.beginPath();
  context.roundRect(x, y, width, height, radius);
  context.fill();
}
