// What the tasks of agents use now, from the latest points of the usage history.

import { poll } from "../api/poll.js";
import { get } from "../api.js";
import { query } from "../router.js";
import { may } from "./access.js";

/** @typedef {{cpus: number, mem: number}} AgentUse in cores and bytes */

/** The history's finest step. */
const INTERVAL_MS = 10_000;

/**
 * Reports the use by agent. It has no agent that was not measured. It reports nothing if the user may
 * not read the history.
 * @param {string} name empty for all agents
 * @param {AbortSignal} signal
 * @param {(use: Map<string, AgentUse>) => void} onChange
 */
export function followAgentUse(name, signal, onChange) {
  if (!may("get", "usage.stoa.dev", "", "agents")) return;
  const load = async () => {
    const use = await readUse(name, signal).catch(() => null);
    if (!signal.aborted) onChange(use ?? new Map());
    return use !== null;
  };
  poll(signal, load, INTERVAL_MS);
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function readUse(name, signal) {
  /** @type {Map<string, AgentUse>} */
  const use = new Map();
  const latest = (/** @type {(number | null)[]} */ points) =>
    points.findLast((one) => one !== null);
  let next = "";
  do {
    const params = query({ name, since: "40s", continue: next });
    /** @type {import("../types/usage.js").UsageHistory} */
    const page = await get(`/apis/stoa.dev/v1/usage/agents${params}`, signal);
    for (const { name: agent, points } of page.series) {
      const [cpus, mem] = [latest(points.cpuUsed), latest(points.memoryUsed)];
      if (cpus !== undefined && mem !== undefined) use.set(agent, { cpus, mem });
    }
    next = page.continue ?? "";
  } while (next);
  return use;
}
