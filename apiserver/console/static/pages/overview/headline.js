// The overview's headline numbers.

import { h } from "../../dom.js";
import { number, parseQuantity, percent } from "../../format.js";
import { listLink } from "../../router.js";
import { bar } from "../../widgets.js";
import { describeAllocation, describeAmount, RESOURCES } from "./agent_set.js";

/** @typedef {import("./agent_set.js").AgentSet} AgentSet */

/**
 * The numbers of the sections that are not withheld.
 * @param {AgentSet | undefined} agents
 * @param {import("../../types/views.js").Overview} overview
 * @param {string} namespace
 */
export function headline(agents, { tasks, pools = [] }, namespace) {
  return [
    agents && agentNumbers(agents),
    tasks && taskNumbers(tasks, namespace),
    agents && allocationNumbers(agents, pools),
  ];
}

/** @param {AgentSet} agents */
function agentNumbers({ sorted }) {
  const ready = sorted.filter(({ state }) => state === "Ready").length;
  const lost = sorted.filter(({ state }) => state === "Unreachable").length;
  const detail = [
    `of ${number(sorted.length)}`,
    lost > 0 && [" · ", h("span", { class: "alarm" }, `${number(lost)} unreachable`)],
  ];
  return stat("Agents ready", number(ready), detail, listLink("agents"));
}

/**
 * @param {Record<string, number>} tasks
 * @param {string} namespace
 */
function taskNumbers(tasks, namespace) {
  /** @param {string[]} states */
  const sum = (...states) => number(states.reduce((sum, state) => sum + (tasks[state] ?? 0), 0));
  /** @param {string} state */
  const list = (state) => listLink("tasks", { namespace, fieldSelector: `status.state=${state}` });
  // A task in a crash loop is not Failed, so "0 failed" would mislead.
  const ended = [`${sum("Finished")} finished`, tasks.Failed > 0 && ` · ${sum("Failed")} failed`];
  return [
    stat("Tasks running", sum("Running"), ended, list("Running")),
    stat(
      "Tasks waiting",
      sum("Pending"),
      `${sum("Staging", "Starting")} starting`,
      list("Pending"),
    ),
  ];
}

/**
 * @param {AgentSet} agents
 * @param {import("../../types/views.js").PoolShare[]} pools
 */
function allocationNumbers(agents, pools) {
  // A pool's amounts include those of its descendants.
  const roots = pools.filter(({ name }) => !name.includes("."));
  return RESOURCES.map(([resource, label]) => {
    const sum = agents.sum(resource);
    if (sum.total === 0) return null;
    const [title, fraction] = [`${label} allocated`, sum.used / sum.total];
    const value = [percent(fraction), bar(fraction, title)];
    const offered = roots.reduce((all, pool) => all + parseQuantity(pool.offered?.[resource]), 0);
    const detail = [
      describeAllocation(resource, sum),
      offered > 0 && `${describeAmount(resource, offered)} offered`,
      sum.unreachable > 0 && `${describeAmount(resource, sum.unreachable)} unreachable`,
    ];
    return stat(title, value, detail.filter(Boolean).join(" · "));
  });
}

/**
 * @param {string} title
 * @param {import("../../dom.js").Child} value
 * @param {import("../../dom.js").Child} detail
 * @param {string} [href]
 */
function stat(title, value, detail, href) {
  return h(
    href ? "a" : "div",
    { class: "card stat", key: title, href },
    h("div", { class: "muted" }, title),
    h("div", { class: "stat-value" }, value),
    h("div", { class: "muted" }, detail),
  );
}
