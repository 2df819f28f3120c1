// The geometry of the schedule's chart, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { timeAxis } from "../../../apiserver/console/static/pages/schedule/axis.js";
import { layOut } from "../../../apiserver/console/static/pages/schedule/layout.js";

/** @typedef {import("../../../apiserver/console/static/types/queue.js").TimelineSum} TimelineSum */

const HOUR_MS = 3_600_000;

/** @type {(type: TimelineSum["type"], cpus: number, from: number, to: number) => TimelineSum} */
const work = (type, cpus, from, to) => ({
  type,
  request: { cpus },
  inReservation: false,
  start: new Date(from * HOUR_MS).toJSON(),
  end: new Date(to * HOUR_MS).toJSON(),
});

/** @param {TimelineSum[]} others the work on an agent with 8 CPUs */
function blocks(...others) {
  const agent = { name: "a", capacity: { cpus: 8 }, unschedulable: false, omitted: 0 };
  return layOut({ ...agent, state: "Ready", spans: [], omittedSums: [], others }, "cpus", 0).blocks;
}

/** @param {TimelineSum[]} all */
function bands(...all) {
  return blocks(...all).map((one) => one.bands.map(({ low, high }) => `${low}-${high}`).join());
}

test("a planned run takes the capacity that is free at its start", () => {
  const running = [work("Running", 6, 0, 1), work("Running", 2, 0, 2)];
  const planned = [work("Expected", 3, 1, 5), work("Expected", 5, 2, 3), work("Expected", 8, 5, 6)];
  assert.deepEqual(bands(...running, ...planned), ["0-2", "2-8", "2-5", "0-2,5-8", "0-8"]);
});

test("a task is drawn within its reservation, and nothing beyond the capacity", () => {
  const inside = { ...work("Running", 1, 0, 1), inReservation: true };
  const all = [work("Running", 4, 0, Infinity), work("Reserved", 2, 0, 2), inside];
  assert.deepEqual(bands(...all, work("Planned", 8, 3, 4)), ["0-4", "4-6", "4-5", "0-8"]);
});

test("the axis fits the runs, and not a reservation next week", () => {
  const axis = timeAxis(0, 0, blocks(work("Running", 1, 0, 8), work("Planned", 1, 170, 171)));
  assert.equal(Math.round(axis.place(8 * HOUR_MS)), 95);
});
