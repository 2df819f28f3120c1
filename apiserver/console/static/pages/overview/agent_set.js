// The agents of the overview, in the order of their tiles, and how much of each is allocated and used.

import { bytes, number } from "../../format.js";

/** @typedef {"cpus" | "mem" | "gpus"} Resource */
/** @typedef {{used: number, total: number}} Allocation memory is in bytes */
/**
 * @typedef {{name: string, state: import("../../types/views.js").AgentState, tasks: number,
 *   use?: Partial<Record<Resource, number>>} & Record<Resource, Allocation>} Agent
 */

/** @type {[Resource, string][]} */
export const RESOURCES = [
  ["cpus", "CPU"],
  ["mem", "Memory"],
  ["gpus", "GPU"],
];

const MIB = 2 ** 20;

/** Puts `a2` before `a10`. */
const NATURAL_ORDER = new Intl.Collator("en", { numeric: true });

export class AgentSet {
  /** @type {Agent[]} */
  sorted = [];
  /** @type {Map<string, Agent>} */
  #byName = new Map();
  /** @type {Map<string, import("../../cluster/agent_use.js").AgentUse>} */
  #use = new Map();

  clear() {
    this.sorted = [];
    this.#byName.clear();
  }

  /** @param {import("../../types/views.js").AgentChanges} changes */
  apply({ changed, removed }) {
    for (const name of removed) this.#byName.delete(name);
    for (const agent of changed.map(decode)) {
      const known = this.#byName.get(agent.name);
      if (known) Object.assign(known, agent);
      else this.#byName.set(agent.name, { ...agent, use: this.#use.get(agent.name) });
    }
    if (removed.length === 0 && this.#byName.size === this.sorted.length) return;
    this.sorted = [...this.#byName.values()].sort((a, b) => NATURAL_ORDER.compare(a.name, b.name));
  }

  /** @param {Map<string, import("../../cluster/agent_use.js").AgentUse>} use */
  setUse(use) {
    this.#use = use;
    for (const agent of this.sorted) agent.use = use.get(agent.name);
  }

  /**
   * Sums a resource. Unreachable agents count too, as they do in the pools' shares.
   * @param {Resource} resource
   * @returns {Allocation & {unreachable: number}}
   */
  sum(resource) {
    const sum = { used: 0, total: 0, unreachable: 0 };
    for (const agent of this.sorted) {
      sum.used += agent[resource].used;
      sum.total += agent[resource].total;
      if (agent.state === "Unreachable") sum.unreachable += agent[resource].total;
    }
    return sum;
  }
}

/**
 * `3` or `1.5 GiB`.
 * @param {Resource} resource
 * @param {number} amount
 */
export function describeAmount(resource, amount) {
  return (resource === "mem" ? bytes : number)(amount);
}

/**
 * `3 of 8`, or `1.5 GiB of 16 GiB`.
 * @param {Resource} resource
 * @param {Allocation} allocation
 */
export function describeAllocation(resource, { used, total }) {
  return `${describeAmount(resource, used)} of ${describeAmount(resource, total)}`;
}

/**
 * `1.2 used` or `3 GiB used`; empty if it is not measured.
 * @param {Agent} agent
 * @param {Resource} resource
 */
export function describeUse({ use }, resource) {
  const amount = use?.[resource];
  return amount === undefined ? "" : `${describeAmount(resource, amount)} used`;
}

/**
 * The larger of the fractions that are allocated and used. Tasks without requests allocate nothing.
 * @param {Agent} agent
 * @param {Resource} resource
 */
export function loadOf(agent, resource) {
  const { used, total } = agent[resource];
  return Math.min(1, Math.max(used, agent.use?.[resource] ?? 0) / total);
}

/**
 * @param {import("../../types/views.js").AgentTile} tile
 * @returns {Agent}
 */
function decode([name, state, tasks, cpusUsed, cpus, memUsed, mem, gpusUsed, gpus]) {
  return {
    name,
    state,
    tasks,
    cpus: { used: cpusUsed, total: cpus },
    mem: { used: memUsed * MIB, total: mem * MIB },
    gpus: { used: gpusUsed, total: gpus },
  };
}
