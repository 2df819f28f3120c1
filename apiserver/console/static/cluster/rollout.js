// The progress and the revisions of a workload, as `stoa rollout` computes them.

import { count } from "../format.js";
import { isBookkeeping } from "./guard.js";
import { isEqual } from "./merge.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../types/objects.js").Condition} Condition */

/**
 * @typedef {object} Revision
 * @property {number} number
 * @property {ApiObject} source its ReplicaSet or ControllerRevision
 * @property {any} template
 * @property {boolean} isCurrent
 */

/** The types that have revisions. */
export const ROLLOUT_TYPES = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];

/**
 * @param {ApiObject} workload
 * @returns {{isDone: boolean, detail: string, desired: number, updated: number, available: number}}
 */
export function rolloutProgress({ kind, metadata, spec, status = {} }) {
  const desired =
    kind === "DaemonSet" ? (status.desiredNumberScheduled ?? 0) : (spec.replicas ?? 1);
  const updated = status.updatedReplicas ?? status.updatedNumberScheduled ?? 0;
  const available = status.availableReplicas ?? status.numberAvailable ?? 0;
  const existing = status.replicas ?? status.currentNumberScheduled ?? 0;
  const isManual = spec.updateStrategy?.type === "OnDelete";
  const wanted = isManual ? 0 : desired - (spec.updateStrategy?.rollingUpdate?.partition ?? 0);
  /** @type {Condition | undefined} */
  const failure = status.conditions?.find(
    (/** @type {Condition} */ { reason }) => reason === "ProgressDeadlineExceeded",
  );
  const isObserved = status.observedGeneration >= (metadata.generation ?? 0);
  const old = existing - (wanted < desired ? desired : Math.min(updated, desired));
  /** @type {[unknown, string][]} */
  const steps = [
    [!isObserved, "The controller has not seen the latest change yet."],
    [spec.paused, "Changes of the template are not rolled out until it is resumed."],
    [failure, "The rollout exceeded its progress deadline."],
    [updated < wanted, `${updated} of ${wanted} Pods have been updated.`],
    [old > 0, `Waiting for ${count(old, "old Pod")} to terminate.`],
    [available < desired, `${available} of ${desired} Pods are available.`],
  ];
  const [isWaiting, detail = "All Pods are up to date."] = steps.find(([is]) => is) ?? [];
  return { isDone: !isWaiting, detail, desired, updated, available };
}

/**
 * A workload's selector in the syntax of a query.
 * @param {ApiObject} workload
 */
export function podSelector({ kind, spec: { selector = {} } }) {
  const hasOnlyLabels = kind === "ReplicationController" || kind === "Service";
  const { matchLabels = {}, matchExpressions = [] } = hasOnlyLabels
    ? { matchLabels: selector }
    : selector;
  const requirement = (/** @type {any} */ { key, operator, values }) => {
    if (operator === "Exists") return key;
    return operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values})`;
  };
  const labels = Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`);
  return [...labels, ...matchExpressions.map(requirement)].join(",");
}

/**
 * The collection that holds a workload's revisions, and the selector for them.
 * @param {ApiObject} workload
 */
export function revisionSource(workload) {
  const plural = workload.kind === "Deployment" ? "replicasets" : "controllerrevisions";
  const path = `/apis/apps/v1/namespaces/${workload.metadata.namespace}/${plural}`;
  return { path, selectors: { labelSelector: podSelector(workload) } };
}

/**
 * Returns the workload's revisions, the latest first.
 * @param {ApiObject} workload
 * @param {any[]} candidates the objects of its {@link revisionSource}
 * @returns {Revision[]}
 */
export function revisionsOf(workload, candidates) {
  const isOwned = (/** @type {ApiObject} */ { metadata }) =>
    metadata.ownerReferences?.some(
      ({ uid, controller }) => controller && uid === workload.metadata.uid,
    );
  const revisions = candidates.filter(isOwned).map((source) => {
    const { $patch: _directive, ...template } = structuredClone(
      (source.data ?? source).spec?.template ?? {},
    );
    delete template.metadata?.labels?.["pod-template-hash"];
    const number = Number(
      source.revision ?? source.metadata.annotations?.["deployment.kubernetes.io/revision"],
    );
    return { number, source, template, isCurrent: isEqual(template, workload.spec.template) };
  });
  return revisions.filter(({ number }) => number > 0).sort((a, b) => b.number - a.number);
}

/**
 * The workload after its return to a revision.
 * @param {ApiObject} workload
 * @param {Revision} revision
 * @returns {ApiObject}
 */
export function rolledBack(workload, { template, source }) {
  const spec = { ...workload.spec, template };
  if (workload.kind !== "Deployment") return { ...workload, spec };
  // The annotations, such as the change cause, return too, except the controller's own.
  const own = Object.entries(workload.metadata.annotations ?? {});
  const earlier = Object.entries(source.metadata.annotations ?? {});
  const annotations = Object.fromEntries([
    ...own.filter(([key]) => isBookkeeping(key)),
    ...earlier.filter(([key]) => !isBookkeeping(key)),
  ]);
  return { ...workload, metadata: { ...workload.metadata, annotations }, spec };
}
