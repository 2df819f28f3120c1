// The state of an object, as its conditions and as the badges beside its name.

import { ROLLOUT_TYPES, rolloutProgress } from "../cluster/rollout.js";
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
 * @param {import("../cluster/discovery.js").ResourceType} type
 * @param {ApiObject} object
 */
export function stateBadges(type, object) {
  const { metadata, spec, status } = object;
  const states = [
    ROLLOUT_TYPES.includes(type.id)
      ? rolloutProgress(object).state
      : (status?.state ?? status?.phase ?? conditionState(object)),
    ...(type.id === "pods" ? waitingReasons(status) : []),
    spec?.unschedulable && "Cordoned",
    spec?.suspend && "Suspended",
    metadata.deletionTimestamp && "Terminating",
  ];
  return [...new Set(states)].map((state) => typeof state === "string" && badge(state));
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
