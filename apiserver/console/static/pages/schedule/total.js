// The sum of all lanes, as stacked areas.

import { svg } from "../../dom.js";
import { styleOf } from "./blocks.js";
import { takesCapacity } from "./layout.js";

/** From the bottom up. */
const LAYERS = ["running", "other", "reserved", "planned", "other-planned"];

/**
 * @param {import("./layout.js").Block[]} blocks
 * @param {number} capacity
 * @param {import("./axis.js").TimeAxis} axis
 */
export function totalAreas(blocks, capacity, axis) {
  const counted = blocks.filter(takesCapacity);
  /** @type {Map<number, number>} */
  const changes = new Map();
  /** @type {(time: number, amount: number) => void} */
  const change = (time, amount) => {
    // A step for each pixel is enough.
    const x = Math.round(axis.place(time) * 10) / 10;
    changes.set(x, (changes.get(x) ?? 0) + (100 * amount) / capacity);
  };
  // Each area includes the layers below it, which are drawn in front of it.
  const areas = LAYERS.flatMap((layer) => {
    const own = counted.filter((block) => styleOf(block) === layer);
    for (const { from, to, amount } of own) {
      change(from, amount);
      change(to, -amount);
    }
    const steps = [...changes].sort(([a], [b]) => a - b).map(([x, by]) => `H${x}v${-by}`);
    return own.length > 0 ? svg("path", { class: layer, d: `M0 100${steps.join("")}Z` }) : [];
  });
  return svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, areas.reverse());
}
