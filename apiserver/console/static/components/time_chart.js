// An SVG chart of a used and an allocated amount over time, with a readout by pointer and keyboard.

import { h, svg, update } from "../dom.js";
import { dateTime } from "../format.js";

/** @typedef {(number | null)[]} Points */
/** @typedef {{since: number, step: number, used: Points, allocated: Points}} ChartData */
/**
 * @typedef {object} ChartOptions
 * @property {string} title
 * @property {number} base 1000 or 1024: the ratio between the units of the vertical axis.
 * @property {(value: number) => string} format
 */
/** @typedef {{x: (index: number) => number, y: (value: number) => number}} Scales */

const HEIGHT = 180;
const MARGIN = { top: 10, right: 8, bottom: 24, left: 76 };
const MINUTE = 60;
const HOUR = 3600;
const DAY = 86_400;
const TIME_STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE),
  ...[1, 3, 6, 12].map((hours) => hours * HOUR),
  ...[1, 2, 5].map((days) => days * DAY),
];
const TIME_LABEL_WIDTH = 64;

/** @type {Record<string, number>} How far each key moves the cursor. */
const KEYS = {
  ArrowLeft: -1,
  ArrowDown: -1,
  ArrowRight: 1,
  ArrowUp: 1,
  PageDown: -30,
  PageUp: 30,
  Home: -Infinity,
  End: Infinity,
};

/**
 * @param {ChartOptions} options
 * @param {AbortSignal} signal
 */
export function timeChart(options, signal) {
  const caption = h("figcaption");
  // A slider, so that a screen reader announces the values as the cursor moves.
  const plot = h("div", { class: "plot", role: "slider", tabindex: 0 });
  plot.setAttribute("aria-label", `${options.title} over time`);
  /** @type {ChartData} */
  let data = { since: 0, step: 1, used: [], allocated: [] };
  /** @type {number | null} */
  let cursor = null;
  const shown = () => cursor ?? latestIndex(data);
  const render = () => {
    const values = readout(options, data, shown());
    const key = (/** @type {"used" | "allocated"} */ name) =>
      h("span", { class: `key ${name}` }, h("b", null, values[name]), ` ${name}`);
    const time = h("span", { class: "muted" }, values.time);
    update(caption, h("strong", null, options.title), key("used"), key("allocated"), time);
    update(plot, picture(options, data, plot.clientWidth, cursor));
    plot.ariaValueMax = String(data.used.length - 1);
    plot.ariaValueNow = String(shown());
    plot.ariaValueText = `${values.time}: ${values.used} used, ${values.allocated} allocated`;
  };
  const move = (/** @type {number | null} */ index) => {
    cursor = index === null ? null : Math.max(0, Math.min(index, data.used.length - 1));
    render();
  };
  plot.addEventListener("pointermove", ({ clientX }) => {
    const { left, width } = plot.getBoundingClientRect();
    const fraction = (clientX - left - MARGIN.left) / (width - MARGIN.left - MARGIN.right);
    move(Math.floor(fraction * data.used.length));
  });
  plot.addEventListener("keydown", (event) => {
    const distance = KEYS[event.key];
    if (distance === undefined || event.altKey || event.metaKey) return;
    event.preventDefault();
    move(shown() + distance);
  });
  for (const type of ["pointerleave", "blur"]) plot.addEventListener(type, () => move(null));
  const observer = new ResizeObserver(render);
  observer.observe(plot);
  signal.addEventListener("abort", () => observer.disconnect());
  return {
    element: h("figure", { class: "time-chart" }, caption, plot),
    /** @param {ChartData} next */
    draw(next) {
      data = next;
      move(cursor);
    },
  };
}

/**
 * The last point that was measured, or else the last with an allocation.
 * @param {ChartData} data
 */
function latestIndex({ used, allocated }) {
  const last = (/** @type {Points} */ points) => points.findLastIndex((value) => value !== null);
  return Math.max(last(used) >= 0 ? last(used) : last(allocated), 0);
}

/**
 * @param {ChartOptions} options
 * @param {ChartData} data
 * @param {number} index
 */
function readout({ format }, { since, step, used, allocated }, index) {
  const value = (/** @type {Points} */ { [index]: point = null }) =>
    point === null ? "–" : format(point);
  const time = dateTime((since + index * step) * 1000);
  return { time, used: value(used), allocated: value(allocated) };
}

/**
 * @param {ChartOptions} options
 * @param {ChartData} data
 * @param {number} width
 * @param {number | null} cursor
 */
function picture({ base, format }, data, width, cursor) {
  const { used, allocated } = data;
  const [right, bottom] = [width - MARGIN.right, HEIGHT - MARGIN.bottom];
  if (right <= MARGIN.left || used.length === 0) return null;
  const ticks = valueTicks(Math.max(...used.map(Number), ...allocated.map(Number)), base);
  /** @type {Scales} */
  const scales = {
    x: (index) => MARGIN.left + (index / used.length) * (right - MARGIN.left),
    y: (value) => bottom - (value / Math.max(...ticks)) * (bottom - MARGIN.top),
  };
  const { x, y } = scales;
  const rows = ticks.map((value) => [
    svg("path", { class: "grid", d: `M${MARGIN.left},${y(value)}H${right}` }),
    svg("text", { class: "value", x: MARGIN.left - 8, y: y(value) + 4 }, value ? format(value) : 0),
  ]);
  const columns = timeTicks(data, (right - MARGIN.left) / TIME_LABEL_WIDTH)
    .filter(({ index }) => x(index) < width - TIME_LABEL_WIDTH / 3)
    .map(({ index, label }) => [
      svg("path", { class: "grid", d: `M${x(index)},${bottom}v5` }),
      svg("text", { class: "time", x: x(index), y: HEIGHT - 5 }, label),
    ]);
  const value = cursor === null ? null : (used[cursor] ?? null);
  return svg(
    "svg",
    { width, height: HEIGHT, "aria-hidden": "true" },
    svg("g", null, rows, columns),
    svg("path", { class: "area", d: outline(used, scales, "area") }),
    svg("path", { class: "allocated", d: outline(allocated, scales, "steps") }),
    svg("path", { class: "used", d: outline(used, scales, "line") }),
    cursor !== null &&
      svg("path", { class: "cursor", d: `M${x(cursor + 0.5)},${MARGIN.top}V${bottom}` }),
    value !== null && svg("circle", { cx: x(Number(cursor) + 0.5), cy: y(value), r: 4 }),
  );
}

/**
 * Returns path data that is interrupted at each null.
 * @param {Points} points
 * @param {Scales} scales
 * @param {"line" | "area" | "steps"} shape
 */
function outline(points, { x, y }, shape) {
  const parts = points.map((value, index) => {
    if (value === null) return "";
    const isFirst = (points[index - 1] ?? null) === null;
    const isLast = (points[index + 1] ?? null) === null;
    const floor = shape === "area" ? `${x(index)},${y(0)}L` : "";
    const start = isFirst ? `M${floor}${x(index)},${y(value)}` : "";
    if (shape === "steps") return `${start}V${y(value)}H${x(index + 1)}`;
    const end = isLast ? `H${x(index + 1)}${floor && `V${y(0)}Z`}` : "";
    return `${start}L${x(index + 0.5)},${y(value)}${end}`;
  });
  return parts.join("");
}

/**
 * Returns up to five round values from 0 to at least `max`.
 * @param {number} max
 * @param {number} base
 */
function valueTicks(max, base) {
  const least = Math.max(max || 1, base === 1024 ? 4 * 2 ** 20 : 0.004) / 4;
  const magnitude = 10 ** Math.floor(Math.log10(least));
  const step =
    base === 1024
      ? 2 ** Math.ceil(Math.log2(least))
      : magnitude * ([1, 2, 2.5, 5].find((factor) => factor * magnitude >= least) ?? 10);
  const length = Math.ceil((4 * least) / step - 1e-9) + 1;
  return Array.from({ length }, (_, index) => index * step);
}

/**
 * Returns round local times, at most about `countMax`.
 * @param {ChartData} data
 * @param {number} countMax
 */
function timeTicks({ since, step, used }, countMax) {
  const length = used.length * step;
  const spacing = TIME_STEPS.find((one) => length / one <= countMax) ?? 10 * DAY;
  const offset = new Date(since * 1000).getTimezoneOffset() * MINUTE;
  /** @type {Intl.DateTimeFormatOptions} */
  const style =
    spacing >= DAY
      ? { month: "short", day: "numeric" }
      : { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  const ticks = [];
  const first = Math.ceil((since - offset) / spacing) * spacing + offset;
  for (let at = first; at <= since + length; at += spacing) {
    const label = new Date(at * 1000).toLocaleString(undefined, style);
    ticks.push({ index: (at - since) / step, label });
  }
  return ticks;
}
