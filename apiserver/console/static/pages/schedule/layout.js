// Places an agent's work in its lane: time from left to right, and capacity from the bottom up.

import { parseQuantity } from "../../format.js";

/** @typedef {import("../../types/queue.js").AgentTimeline} AgentTimeline */
/** @typedef {import("../../types/queue.js").TimelineSpan} TimelineSpan */
/** @typedef {import("../../types/queue.js").TimelineSum} TimelineSum */

/** @typedef {{low: number, high: number}} Band A part of an agent's capacity. */

/**
 * @typedef {object} Block
 * @property {TimelineSpan | TimelineSum} work
 * @property {boolean} isOther It belongs to a namespace that is not shown.
 * @property {number} from In milliseconds since the epoch, and not before now.
 * @property {number} to Infinite if the end is unknown.
 * @property {number} amount
 * @property {Band[]} bands Several, if the free capacity at its start is not contiguous.
 */

/** @typedef {{agent: AgentTimeline, capacity: number, blocks: Block[]}} Lane */

/** Less than the smallest request, and more than the rounding errors of their sums. */
const EPSILON = 1e-4;

/**
 * @param {AgentTimeline} agent
 * @param {string} resource
 * @param {number} now
 * @returns {Lane}
 */
export function layOut(agent, resource, now) {
  const capacity = parseQuantity(agent.capacity[resource]);
  /** @type {(work: Block["work"], isOther: boolean) => Block} */
  const block = (work, isOther) => {
    const from = Math.max(work.start ? Date.parse(work.start) : now, now);
    // A task that is past its limit has its capacity until it has stopped.
    const to = work.end ? Math.max(Date.parse(work.end), from + 1) : Infinity;
    return { work, isOther, from, to, amount: parseQuantity(work.request[resource]), bands: [] };
  };
  const blocks = [
    ...[...agent.spans, ...agent.omittedSums].map((work) => block(work, false)),
    ...agent.others.map((work) => block(work, true)),
  ];
  // What stays longest is lowest, so capacity becomes free from the top.
  blocks.sort((a, b) => a.from - b.from || b.to - a.to);
  const whole = [{ low: 0, high: capacity }];
  pack(blocks.filter(takesCapacity), whole);
  const reserved = blocks.flatMap(({ work, bands }) => (work.type === "Reserved" ? bands : []));
  const inReservations = blocks.filter(({ work }) => work.inReservation);
  pack(inReservations, reserved.length > 0 ? reserved : whole);
  for (const mark of blocks.filter(isMark)) mark.bands = whole;
  return { agent, capacity, blocks };
}

/**
 * Holds and maintenance mark a period of the whole agent.
 * @param {Block} block
 */
function isMark({ work }) {
  return work.type === "Held" || work.type === "Maintenance";
}

/** @param {Block} block */
export function takesCapacity(block) {
  return !isMark(block) && !block.work.inReservation;
}

/**
 * @param {Block[]} blocks ordered by their start
 * @param {Band[]} space
 */
function pack(blocks, space) {
  let free = space;
  /** @type {Block[]} */
  const present = [];
  for (const block of blocks) {
    present.sort((a, b) => a.to - b.to);
    // What does not fit overlaps the work that ends first, like a reservation that will evict it.
    const isFull = () => size(free) < block.amount - EPSILON;
    while (present.length > 0 && (present[0].to <= block.from || isFull())) {
      free = merged([...free, ...present[0].bands]);
      present.shift();
    }
    [block.bands, free] = split(free, block.amount);
    present.push(block);
  }
}

/** @param {Band[]} bands */
function size(bands) {
  return bands.reduce((sum, { low, high }) => sum + high - low, 0);
}

/** @param {Band[]} bands */
function merged(bands) {
  /** @type {Band[]} */
  const result = [];
  for (const band of bands.toSorted((a, b) => a.low - b.low)) {
    const last = result.at(-1);
    if (last && band.low - last.high < EPSILON) last.high = band.high;
    else result.push({ ...band });
  }
  return result;
}

/**
 * Returns bands of this amount, in one piece if possible, and the rest.
 * @param {Band[]} free
 * @param {number} amount
 */
function split(free, amount) {
  const fitting = free.find((band) => size([band]) > amount - EPSILON);
  /** @type {Band[]} */
  const taken = [];
  const rest = free.map((band) => {
    if (fitting && band !== fitting) return band;
    const cut = Math.min(band.low + amount - size(taken), band.high);
    taken.push({ low: band.low, high: cut });
    return { low: cut, high: band.high };
  });
  return [taken, rest].map((bands) => bands.filter((band) => size([band]) > EPSILON));
}
