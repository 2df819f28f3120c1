// The cards of the summary that only some objects have.

import { watchObjects } from "../cluster/watch.js";
import { h, text, update } from "../dom.js";
import { bytes, withLocalTimes } from "../format.js";
import { linkWith, objectLink, referenceLink } from "../router.js";
import { badge, button, card, emptyState, errorState, loading, since, table } from "../widgets.js";
import { amounts } from "./facts.js";
import { conditionsOf, isUnreachable } from "./state.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

const ENDPOINTS_MAX = 100;

/**
 * @param {ApiObject} object
 * @param {string[]} problems the types of the conditions that report a problem
 */
export function conditionsCard(object, problems) {
  // A task has these two only for Helm. They repeat its state.
  const isShown = (/** @type {{type: string}} */ { type }) =>
    object.kind !== "Task" || !/^(Reconciling|Stalled)$/.test(type);
  const rows = conditionsOf(object)
    .filter(isShown)
    .map(({ type, status, reason, message, lastTransitionTime }) => {
      const state = badge(status, problems.includes(type) ? "bad" : "neutral");
      return [
        text(type),
        state,
        since(lastTransitionTime),
        text(withLocalTimes([reason, message].filter(Boolean).join(": "))),
      ];
    });
  return (
    rows.length > 0 &&
    card("Conditions", table("Conditions", ["Type", "Status", "For", "Reason"], rows))
  );
}

/**
 * The containers of a task or a Pod, or those of a workload's template.
 * @param {import("../cluster/discovery.js").ResourceType} type
 * @param {ApiObject} object
 */
export function containersCard({ group }, object) {
  const { spec, status } = object;
  if (!["", "apps", "batch", "stoa.dev"].includes(group)) return null;
  const template = (spec?.jobTemplate?.spec ?? spec)?.template?.spec;
  const { initContainers = [], containers = [] } = template ?? spec ?? {};
  const statuses = [
    status?.containers,
    status?.containerStatuses,
    status?.initContainerStatuses,
  ].flat();
  const rows = [...initContainers, ...containers].map(({ name, image, resources }) => {
    const cells = [
      text(name),
      text(image || "–"),
      h("div", { class: "row" }, amounts(resources?.requests)),
    ];
    if (template) return cells;
    const { state = {}, restartCount = 0 } = statuses.find((one) => one?.name === name) ?? {};
    if (state.running && isUnreachable(object)) return [...cells, badge("Unknown"), restartCount];
    const label = state.running
      ? "Running"
      : ((state.waiting ?? state.terminated)?.reason ?? "Waiting");
    return [...cells, state.running ? badge(label, "neutral") : badge(label), restartCount];
  });
  const headings = ["Name", "Image", "Requests", ...(template ? [] : ["State", "Restarts"])];
  return rows.length > 0 && card("Containers", table("Containers", headings, rows));
}

/** @param {ApiObject} agent */
export function drainCard(agent) {
  const { drain, unschedulable } = agent.spec ?? {};
  if (!drain || !unschedulable) return null;
  // Until the controller starts this drain, the condition is left over from an earlier one.
  const condition = drain.since && conditionsOf(agent).find(({ type }) => type === "Drained");
  const isDone = condition?.status === "True";
  const progress = isDone
    ? "No task is left. Uncordon the agent to use it again."
    : (condition?.message ?? "The drain has not started.");
  const terms = [
    drain.reason && `Reason: ${drain.reason}`,
    `Deadline: ${drain.deadline ?? "none"}`,
  ];
  return card(
    "Drain",
    h(
      "p",
      { class: "state", role: "status" },
      badge(isDone ? "Drained" : "Draining", isDone ? "ok" : "warn"),
      " ",
      text(withLocalTimes(progress)),
    ),
    h(
      "p",
      { class: "muted" },
      text(withLocalTimes(terms.filter(Boolean).join(" · "))),
      !isDone && [" · ", h("a", { href: linkWith({ tab: "tasks" }) }, "See its tasks")],
    ),
  );
}

/**
 * @param {ApiObject} service
 * @param {AbortSignal} signal
 */
export function endpointsCard({ metadata: { namespace, name } }, signal) {
  const content = h("div", null, loading());
  const row = (
    /** @type {any} */ { addresses, conditions, targetRef, nodeName },
    /** @type {any[]} */ ports,
  ) => [
    text(addresses.join(", ")),
    text(ports.map(({ port, protocol }) => `${port}/${protocol}`).join(", ")),
    badge(conditions?.ready === false ? "NotReady" : "Ready"),
    targetRef && h("a", { href: referenceLink({ namespace, ...targetRef }) }, text(targetRef.name)),
    nodeName && h("a", { href: objectLink("agents", null, nodeName) }, text(nodeName)),
  ];
  const show = (/** @type {{endpoints?: any[], ports?: any[]}[]} */ slices) => {
    const all = slices.flatMap(({ endpoints, ports }) =>
      (endpoints ?? []).map((one) => ({ one, ports })),
    );
    const shown = all.slice(0, ENDPOINTS_MAX);
    const rows = shown.map(({ one, ports }) => row(one, ports ?? []));
    const keys = shown.map(({ one, ports }) =>
      JSON.stringify([one.addresses, one.targetRef?.name, ports]),
    );
    if (rows.length === 0)
      return update(
        content,
        emptyState("No endpoints", "No running Pod or task matches the Service."),
      );
    update(
      content,
      table("Endpoints", ["Address", "Ports", "State", "Target", "Agent"], rows, keys),
      all.length > rows.length &&
        h("p", { class: "muted" }, `The first ${rows.length} of ${all.length}.`),
    );
  };
  const path = `/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices`;
  const labelSelector = `kubernetes.io/service-name=${name}`;
  watchObjects(path, { labelSelector }, signal, show, (error) =>
    update(content, errorState(error)),
  );
  return card("Endpoints", content);
}

/**
 * The keys and values of a ConfigMap or a Secret.
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function dataCard(live, signal) {
  const isSecret = live.type.id === "secrets";
  let isHidden = isSecret;
  const content = h("div", { class: "stack" });
  const toggle = () => {
    isHidden = !isHidden;
    render();
  };
  const shown = (/** @type {string} */ value) => {
    if (isHidden) return "••••••••";
    return isSecret
      ? new TextDecoder().decode(Uint8Array.from(atob(value), (c) => c.charCodeAt(0)))
      : value;
  };
  const render = () => {
    const { data = {}, binaryData = {} } = /** @type {any} */ (live.object);
    const entries = [
      ...Object.entries(data).map(([key, value]) => [
        key,
        h("pre", { class: "code value", tabindex: 0 }, text(shown(value))),
      ]),
      ...Object.entries(binaryData).map(([key, value]) => [
        key,
        h("p", { class: "muted" }, `Binary data of ${bytes(atob(value).length)}`),
      ]),
    ];
    update(
      content,
      entries.length === 0
        ? emptyState("No keys")
        : isSecret && h("div", null, button(isHidden ? "Show values" : "Hide values", toggle)),
      entries.map(([key, value]) => h("div", null, h("h3", null, text(key)), value)),
    );
  };
  live.follow(signal, render);
  return card("Data", content);
}
