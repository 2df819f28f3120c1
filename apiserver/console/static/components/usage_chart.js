// The usage history of a task, agent or pool: charts of CPU and memory, used against allocated.

import { get } from "../api.js";
import { may } from "../cluster/access.js";
import { h, text, update } from "../dom.js";
import { bytes, count, duration, percent } from "../format.js";
import { restartable } from "../lifetime.js";
import { currentRoute, replaceParams } from "../router.js";
import { button, emptyState, errorState, loading, notice } from "../widgets.js";
import { timeChart } from "./time_chart.js";

/** @typedef {import("../types/usage.js").UsageChartOptions} UsageChartOptions */
/** @typedef {import("../types/usage.js").UsageHistory} UsageHistory */
/** @typedef {import("../types/usage.js").UsageSeries} UsageSeries */

const RANGES = { "1h": "Last hour", "1d": "Last day", "30d": "Last 30 days" };
const REFRESH_MS = 10_000;

/** An hour at the finest step, and about one point for every pixel or two. */
const POINTS = 361;

/** Five minutes at the finest step. */
const POINTS_MIN = 30;

/** @type {Record<string, string>} */
const ROUTES = {
  Task: "tasks",
  Pod: "tasks",
  Agent: "agents",
  Node: "agents",
  ResourcePool: "pools",
};

/** @param {UsageChartOptions} options */
export function mayReadUsage({ kind, namespace }) {
  return may("get", "usage.stoa.dev", namespace, ROUTES[kind]);
}

/**
 * @param {UsageChartOptions} options
 * @param {AbortSignal} signal
 */
export function usageCharts(options, signal) {
  const [ranges, messages] = [h("div", { role: "group", "aria-label": "Time range" }), h("div")];
  const cpu = timeChart({ title: "CPU", base: 1000, format: formatCores }, signal);
  const memory = timeChart({ title: "Memory", base: 1024, format: bytes }, signal);
  const charts = h("div", { class: "usage-charts", hidden: true }, cpu.element, memory.element);
  const footer = h("p", { class: "muted" });
  const nextRequest = restartable(signal);
  const { since = "" } = currentRoute().params;
  let range = Object.hasOwn(RANGES, since) ? since : "1h";

  /** @param {UsageHistory} history */
  const show = (history) => {
    const points = currentSeries(
      history,
      options.kind === "Task" ? options.uid : undefined,
    )?.points;
    const warnings = history.warnings.map((warning) => notice("warn", text(warning)));
    const hint = "Usage is recorded every 10 seconds while tasks run.";
    update(messages, warnings, !points && emptyState("No usage in this time", hint));
    update(footer, points && describe(history));
    charts.hidden = !points;
    if (!points) return;
    cpu.draw(chartData(history, points.cpuUsed, points.cpuAllocated));
    memory.draw(chartData(history, points.memoryUsed, points.memoryAllocated));
  };
  /** @param {string} chosen */
  const choose = (chosen) => {
    range = chosen;
    replaceParams({ since: range });
    load();
  };
  const load = async () => {
    const choices = Object.entries(RANGES).map(([one, title]) =>
      button(one, () => choose(one), { title, "aria-pressed": String(one === range) }),
    );
    update(ranges, choices);
    const request = nextRequest();
    try {
      show(await get(historyPath(options, range), request));
    } catch (error) {
      if (!request.aborted) update(messages, errorState(error));
    }
  };
  update(messages, loading());
  load();
  const timer = setInterval(() => document.hidden || load(), REFRESH_MS);
  signal.addEventListener("abort", () => clearInterval(timer));
  const header = h("header", null, h("h2", null, "Usage"), ranges);
  return h(
    "section",
    { class: "card usage", "aria-label": "Usage" },
    header,
    messages,
    charts,
    footer,
  );
}

/**
 * @param {UsageChartOptions} options
 * @param {string} since
 */
function historyPath({ kind, namespace, name }, since) {
  const place =
    ROUTES[kind] === "tasks" ? `namespaces/${encodeURIComponent(namespace ?? "")}/` : "";
  const query = new URLSearchParams({ name, since, points: String(POINTS) });
  return `/apis/stoa.dev/v1/${place}usage/${ROUTES[kind]}?${query}`;
}

/**
 * Of the series with one name, returns the one with this uid, or else the one that ran last. A Pod's
 * uid is not that of its task.
 * @param {UsageHistory} history
 * @param {string | undefined} uid
 */
function currentSeries({ series }, uid) {
  const end = (/** @type {UsageSeries} */ one) =>
    one.points.cpuAllocated.findLastIndex((value) => value !== null);
  const candidates = series.filter((one) => !uid || one.uid === uid);
  return candidates.sort((one, other) => end(other) - end(one))[0];
}

/**
 * Leaves out the time before the first sample, so that a young object fills its chart.
 * @param {UsageHistory} history
 * @param {(number | null)[]} used
 * @param {(number | null)[]} allocated
 */
function chartData({ since, step }, used, allocated) {
  const first = allocated.findIndex((value) => value !== null);
  const start = Math.max(0, Math.min(first, allocated.length - POINTS_MIN));
  return {
    since: since + start * step,
    step,
    used: used.slice(start),
    allocated: allocated.slice(start),
  };
}

/** @param {UsageHistory} history */
function describe({ server, step, coverage }) {
  const recorded = coverage < 0.999 ? `, which has recorded ${percent(coverage)} of this time` : "";
  return [`Averages over ${duration(step)}, from server `, text(server), `${recorded}.`];
}

/** @param {number} cores */
function formatCores(cores) {
  return count(cores, "core");
}
