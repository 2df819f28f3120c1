// The time axis of the schedule: its range, and where its ticks are.

const HOUR_S = 3600;
const DAY_S = 24 * HOUR_S;

/** How far ahead the user can make the axis reach. */
export const WINDOWS_S = [300, 900, HOUR_S, 6 * HOUR_S, DAY_S, 7 * DAY_S, 28 * DAY_S];

/** The distances of ticks. The axis takes the first that gives at most {@link TICKS_MAX}. */
const STEPS_S = [
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60),
  ...[1, 2, 3, 6, 12, 24, 48, 96].map((hours) => hours * HOUR_S),
];
const TICKS_MAX = 10;

/** The part of the known ends that a fitted axis has. A few long limits would squeeze the rest. */
const FITTED_ENDS = 0.95;

/** A fitted axis is longer by this factor, so that the last end is seen as one. */
const MARGIN = 1.05;

/** @typedef {ReturnType<typeof timeAxis>} TimeAxis */

/**
 * @param {number} now in milliseconds since the epoch, as are all times of the result
 * @param {number} chosen one of {@link WINDOWS_S}; otherwise the axis fits the work
 * @param {import("./layout.js").Block[]} blocks
 */
export function timeAxis(now, chosen, blocks) {
  const seconds = WINDOWS_S.includes(chosen) ? chosen : fittedSeconds(now, blocks);
  const to = now + seconds * 1000;
  const step = STEPS_S.find((one) => one * TICKS_MAX >= seconds) ?? seconds;
  const ticks = [];
  // Ticks count local time from midnight, so they stay round when daylight saving time changes.
  for (let offset = 0, at = 0; at < to; offset += step) {
    if (at > now) ticks.push({ at, label: tickLabel(new Date(at)) });
    at = new Date(now).setHours(0, 0, offset, 0);
  }
  /** The place of a time on the axis, in percent. @param {number} time */
  const place = (time) => Math.min(Math.max((100 * (time - now)) / (to - now), 0), 100);
  return { now, to, ticks, place };
}

/**
 * Fits the runs. Reservations can be weeks ahead, so they count only if no run has a known time.
 * @param {number} now
 * @param {import("./layout.js").Block[]} blocks
 */
function fittedSeconds(now, blocks) {
  /** @param {import("./layout.js").Block} block */
  const lastKnown = ({ from, to }) => (Number.isFinite(to) ? to : from);
  const timed = blocks.filter((block) => lastKnown(block) > now);
  const runs = timed.filter(({ work }) => work.type === "Running" || work.type === "Expected");
  const ends = (runs.length > 0 ? runs : timed).map(lastKnown).sort((a, b) => a - b);
  if (ends.length === 0) return HOUR_S;
  const planned = runs.filter(({ work }) => work.type === "Expected").map(lastKnown);
  const last = Math.max(ends[Math.floor(ends.length * FITTED_ENDS)], ...planned);
  const seconds = (MARGIN * (last - now)) / 1000;
  return Math.min(Math.max(seconds, WINDOWS_S[0]), Math.max(...WINDOWS_S));
}

/** @param {Date} date */
function tickLabel(date) {
  return date.getHours() === 0 && date.getMinutes() === 0
    ? date.toLocaleDateString(undefined, { month: "short", day: "numeric" })
    : date.toLocaleTimeString(undefined, { timeStyle: "short", hourCycle: "h23" });
}
