// The schedule: what occupies each agent over time, and below it the work that waits.

import { poll } from "../api/poll.js";
import { get } from "../api.js";
import { h, text, update } from "../dom.js";
import { count, duration } from "../format.js";
import { followParams, query, replaceParams } from "../router.js";
import { card, emptyState, errorState, loading, notice, select } from "../widgets.js";
import { WINDOWS_S } from "./schedule/axis.js";
import { scheduleChart } from "./schedule/lanes.js";
import { waitingWork } from "./schedule/waiting.js";

/** `stoa queue --limit` lists more. */
const ITEMS_MAX = 100;

/**
 * @param {{namespace: string}} options `namespace` is empty for all namespaces
 * @param {AbortSignal} signal
 */
export function schedulePage({ namespace }, signal) {
  const chosen = { agent: "", window: "", resource: "", opened: "" };
  /** @type {import("../types/queue.js").Queue | undefined} */
  let queue;
  const problem = h("div", { class: "stack notices" });
  const pickers = h("div", { class: "row" });
  const timelines = h("div", null, loading());
  const waiting = h("div", null, loading());

  /** @param {Record<string, string>} params */
  function choose(params) {
    Object.assign(chosen, params);
    replaceParams(params);
    render();
  }

  function render() {
    if (!queue?.timeline) return;
    const { agents, omitted } = queue.timeline;
    const open = (/** @type {string} */ name) => choose({ opened: name });
    const view = { ...chosen, seconds: Number(chosen.window), open };
    const hint = chosen.agent
      ? "No agent that you may see has such a name."
      : "Agents appear here once your work runs or is planned on them.";
    const more = `${count(omitted, "more agent is", "more agents are")} not shown. Search by name.`;
    const notes = queue.notes.map((note) => notice("warn", text(note)));
    update(problem, notes);
    update(pickers, chartPickers(agents, chosen, choose));
    update(
      timelines,
      agents.length > 0
        ? scheduleChart(agents, Date.parse(queue.time), view)
        : emptyState("No agents to show", hint),
      omitted > 0 && h("p", { class: "muted" }, more),
    );
    update(waiting, waitingWork(queue, namespace));
  }

  const refresh = poll(signal, async () => {
    try {
      const params = { namespace, limit: ITEMS_MAX, timeline: "true", agent: chosen.agent };
      queue = await get(`/apis/stoa.dev/v1/queue${query(params)}`, signal);
      render();
      return true;
    } catch (error) {
      queue = undefined;
      update(problem, errorState(error));
      for (const body of [timelines, waiting]) update(body);
      return false;
    }
  });

  const search = h("input", {
    type: "search",
    placeholder: "Agent name",
    "aria-label": "Agent name",
    oninput: () => {
      chosen.agent = search.value.trim();
      replaceParams({ agent: chosen.agent });
      refresh();
    },
  });
  followParams(signal, ({ agent = "", window = "", resource = "cpus", opened = "" }) => {
    Object.assign(chosen, { agent, window, resource, opened });
    search.value = agent;
    render();
    refresh();
  });
  return h(
    "div",
    { class: "stack schedule" },
    h("h1", null, "Schedule"),
    problem,
    card("Agents over time", h("div", { class: "row" }, search, pickers), timelines),
    card("Waiting work", waiting),
  );
}

/**
 * @param {import("../types/queue.js").AgentTimeline[]} agents
 * @param {{window: string, resource: string}} chosen
 * @param {(params: Record<string, string>) => void} choose
 */
function chartPickers(agents, chosen, choose) {
  const names = new Set([
    chosen.resource,
    ...agents.flatMap(({ capacity }) => Object.keys(capacity)),
  ]);
  const resources = [...names].sort().map((name) => [name]);
  const windows = WINDOWS_S.map((seconds) => [String(seconds), duration(seconds)]);
  return [
    select("Height", resources, chosen.resource, (resource) => choose({ resource })),
    select("Ahead", [["", "Fit"], ...windows], chosen.window, (window) => choose({ window })),
  ];
}
