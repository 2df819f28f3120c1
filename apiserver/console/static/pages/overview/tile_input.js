// Pointer and keyboard input of the agent map.

import { clamp } from "./tile_grid.js";

/** @typedef {import("./agent_map.js").AgentMap} AgentMap */

/** A press that moves further than this many pixels pans, and does not open an agent. */
const DRAG_MIN = 4;

/** The wheel doubles the zoom every this many pixels. */
const WHEEL_DOUBLING = 200;

/** @type {Record<string, number>} */
const ZOOM_KEYS = { "+": 2, "=": 2, "-": 0.5, 0: 0 };

/** @param {AgentMap} map */
export function listenToInput(map) {
  const { canvas } = map;
  listenToPointer(map);
  canvas.addEventListener("keydown", (event) => {
    const isShortcut = event.ctrlKey || event.metaKey || event.altKey;
    if (!isShortcut && handleKey(map, event.key)) event.preventDefault();
  });
  canvas.addEventListener("focus", () => {
    if (canvas.matches(":focus-visible")) moveTo(map, map.selected ?? 0);
  });
  canvas.addEventListener("blur", () => map.select(undefined));
}

/** @param {AgentMap} map */
function listenToPointer(map) {
  const { canvas, grid } = map;
  /** @param {MouseEvent} event */
  const pointOf = (event) => ({ x: event.offsetX, y: event.offsetY });
  let last = { x: 0, y: 0 };
  let dragged = 0;
  canvas.addEventListener("pointerdown", (event) => {
    canvas.setPointerCapture(event.pointerId);
    last = pointOf(event);
    dragged = 0;
  });
  canvas.addEventListener("pointermove", (event) => {
    const point = pointOf(event);
    if (!canvas.hasPointerCapture(event.pointerId)) return map.select(grid.indexAt(point));
    dragged += Math.hypot(last.x - point.x, last.y - point.y);
    grid.panBy(last.x - point.x, last.y - point.y);
    last = point;
    map.refresh();
  });
  canvas.addEventListener("pointerleave", () => map.select(undefined));
  canvas.addEventListener("click", (event) => {
    if (dragged > DRAG_MIN) return;
    map.select(grid.indexAt(pointOf(event)));
    map.openSelected();
  });
  // The wheel alone scrolls the page. A pinch on a touchpad arrives with `ctrlKey`.
  canvas.addEventListener("wheel", (event) => {
    if (!(event.ctrlKey || event.metaKey) || grid.zoomMax === 1) return;
    event.preventDefault();
    map.zoomBy(2 ** (-event.deltaY / WHEEL_DOUBLING), pointOf(event));
  });
}

/**
 * Returns whether the key has a meaning.
 * @param {AgentMap} map
 * @param {string} key
 */
function handleKey(map, key) {
  const { columns, count } = map.grid;
  /** @type {Record<string, number>} */
  const steps = {
    ArrowLeft: -1,
    ArrowRight: 1,
    ArrowUp: -columns,
    ArrowDown: columns,
    Home: -count,
    End: count,
  };
  if (key === "Enter") map.openSelected();
  else if (key === "Escape") map.select(undefined);
  else if (key in steps) moveTo(map, (map.selected ?? 0) + steps[key]);
  else if (key in ZOOM_KEYS) {
    map.zoomBy(ZOOM_KEYS[key]);
    moveTo(map, map.selected ?? 0);
  } else return false;
  return true;
}

/**
 * @param {AgentMap} map
 * @param {number} index
 */
function moveTo(map, index) {
  const target = clamp(index, 0, map.grid.count - 1);
  map.grid.reveal(target);
  map.select(target);
  map.refresh();
}
