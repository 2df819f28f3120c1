// The state of an object, as its conditions and as the badges beside its name.

import { healthBadge } from "../components/health.js";
import { badge } from "../widgets.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../types/objects.js").Condition} Condition */

/**
 * A custom resource may have anything in this field.
 * @param {ApiObject} object
 * @returns {Condition[]}
 */
export function conditionsOf({ status }) {
  const all = Array.isArray(status?.conditions) ? status.conditions : [];
  return all.filter(
    (/** @type {Condition} */ one) =>
      typeof one?.type === "string" && typeof one.status === "string",
  );
}

/**
 * @param {ApiObject} object
 * @param {string} name of a condition
 */
export function holds(object, name) {
  return conditionsOf(object).some(({ type, status }) => type === name && status === "True");
}

/** @param {ApiObject} work a Task, a TaskGroup or a Job */
export function hasEnded(work) {
  return holds(work, "Complete") || holds(work, "Failed") || work.status?.state === "Killed";
}

/**
 * @param {import("../cluster/discovery.js").ResourceType} type
 * @param {ApiObject} object
 * @param {string | null} health if its kind has one, that alone has a colour
 */
export function stateBadges(type, object, health) {
  const { metadata, spec, status } = object;
  const states = [
    (isUnreachable(object) && "Unreachable") ||
      (status?.state ?? status?.phase ?? (!health && conditionState(object))),
    ...(type.id === "pods" ? waitingReasons(status) : []),
    spec?.unschedulable && "Cordoned",
    type.id === "deployments.apps" && spec.paused && "Paused",
    spec?.suspend && "Suspended",
    metadata.deletionTimestamp && "Terminating",
  ];
  const own = [...new Set(states)].filter((state) => typeof state === "string");
  return [
    health && healthBadge(health),
    own.map((state) => badge(state, health ? "neutral" : undefined)),
  ];
}

/**
 * Whether a task or a Pod is on an agent that sends no heartbeats. A Pod's phase and its containers
 * then stay as they were last reported.
 * @param {ApiObject} object
 */
export function isUnreachable(object) {
  if (object.kind === "Task") return object.status?.state === "Unreachable";
  return (
    object.kind === "Pod" && conditionsOf(object).some(({ reason }) => reason === "NodeNotReady")
  );
}

/**
 * Why a Pod's containers wait, in the words of `kubectl get pods`.
 * @param {any} status
 * @returns {string[]}
 */
function waitingReasons(status) {
  const reasons = (/** @type {any[]} */ statuses = []) =>
    statuses.flatMap(({ state }) => state?.waiting?.reason ?? []);
  const init = reasons(status?.initContainerStatuses).filter((one) => one !== "PodInitializing");
  return init.length > 0 ? [`Init:${init[0]}`] : reasons(status?.containerStatuses);
}

/** @param {ApiObject} object */
function conditionState(object) {
  const main = conditionsOf(object).filter(({ type }) => /^(Complete|Failed|Ready)$/.test(type));
  const reached = main.find(({ status }) => status === "True");
  return reached?.type ?? (main.some(({ type }) => type === "Ready") && "NotReady");
}
