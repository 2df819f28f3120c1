// The overview: what needs attention, the applications, and the whole cluster, from one stream that
// the server sums up. It has no panel that the user may not read.

import { stream } from "../api.js";
import { followAgentUse } from "../cluster/agent_use.js";
import { problemsCard } from "../components/problems.js";
import { h, update } from "../dom.js";
import { query } from "../router.js";
import { card, emptyState, errorState, loading } from "../widgets.js";
import { AgentMap } from "./overview/agent_map.js";
import { AgentSet } from "./overview/agent_set.js";
import { applicationsCard } from "./overview/applications.js";
import { gpusCard } from "./overview/gpus.js";
import { headline } from "./overview/headline.js";
import { poolTree } from "./overview/pool_tree.js";
import { eventList, replicaTable, waitingList } from "./overview/sections.js";

/** @typedef {import("../types/views.js").Overview} Overview */
/** @typedef {import("../types/views.js").OverviewSection} OverviewSection */

/**
 * @param {{namespace: string}} options `namespace` is empty for all namespaces
 * @param {AbortSignal} signal
 */
export function overviewPage({ namespace }, signal) {
  /** @type {Overview} */
  let overview = {};
  const agents = new AgentSet();
  const map = new AgentMap(agents, signal);
  const problem = h("div", { hidden: true });
  const pending = h("div", null, loading());
  const problems = problemsCard(namespace, signal);
  /** @type {HTMLElement | undefined} */
  let applications;
  const showApplications = () => {
    applications ??= applicationsCard(namespace, signal);
    if (problems.nextSibling !== applications) problems.after(applications);
  };
  const numbers = h("div", { class: "headline" });
  const sections = {
    agents: section("agents", "Agents", map.element),
    pools: section("pools", "Pools"),
    waiting: section("waiting", "Waiting tasks"),
    events: section("events", "Recent events"),
    replicas: section("replicas", "Replicas"),
  };

  /** @param {Overview} message */
  function show(message) {
    if (message.withheld) {
      overview = {};
      agents.clear();
      // A developer's first page has no agents. It has her applications, even in all namespaces.
      if (message.withheld.agents) showApplications();
    }
    Object.assign(overview, message);
    problem.hidden = true;
    pending.remove();
    for (const section of Object.values(sections)) section.showAccess(overview);
    if (message.agents) {
      agents.apply(message.agents);
      map.refresh();
    }
    if (message.pools) update(sections.pools.body, poolTree(message.pools));
    if (message.waiting) update(sections.waiting.body, waitingList(message.waiting, namespace));
    if (message.events) update(sections.events.body, eventList(message.events));
    if (message.replicas) update(sections.replicas.body, replicaTable(message.replicas));
    update(numbers, headline(overview.agents && agents, overview, namespace));
  }

  const path = `/apis/stoa.dev/v1/overview${query({ watch: "true", namespace })}`;
  stream(path, signal, show, (error) => {
    problem.hidden = false;
    pending.remove();
    update(problem, errorState(error));
  });
  followAgentUse("", signal, (use) => {
    agents.setUse(use);
    map.refresh();
  });
  const cards = Object.values(sections).map(({ element }) => element);
  const grid = h("div", { class: "overview-grid" }, cards);
  const hint =
    "Your roles allow none of this page. Choose another namespace, or ask an administrator.";
  const nothing = h("div", { class: "nothing-allowed" }, emptyState("Nothing to show", hint));
  const parts = [problem, problems, pending, numbers, grid, gpusCard(signal), nothing];
  const page = h(
    "div",
    { class: "stack overview loads-in-order" },
    h("h1", null, "Overview"),
    parts,
  );
  if (namespace) showApplications();
  return page;
}

/**
 * A card that appears once the server has said that the section is not withheld.
 * @param {OverviewSection} name
 * @param {string} title
 * @param {HTMLElement} body
 */
function section(name, title, body = h("div")) {
  const placeholder = h("div", null, loading());
  const element = card(title, placeholder, body);
  element.classList.add(`overview-${name}`);
  element.hidden = true;
  /** @param {Overview} overview */
  const showAccess = (overview) => {
    element.hidden = Boolean(overview.withheld?.[name]);
    body.hidden = !overview[name];
    placeholder.hidden = !body.hidden;
  };
  return { element, body, showAccess };
}
