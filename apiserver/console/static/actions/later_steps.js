// Finds the work that waits for a Task, a TaskGroup or a Job. A dependant has a condition for each
// parent, such as `AfterSuccess:task/load` (docs/reference/scheduling.md).

import { conditionsOf, hasEnded } from "../object/state.js";
import { listObjects, namesOf } from "./dependents.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("./dependents.js").Dependents} Dependents */

/** Has the required end and the parent, without its indexes. */
const DEPENDENCY = /^After(Success|Each|Failure|End):([^_]+)/;

const NEEDS_SUCCESS = ["Success", "Each"];
const ACCEPTS_FAILURE = ["Failure", "End"];

/**
 * What happens to later steps if all of the work is cancelled.
 * @param {ApiObject} work
 * @returns {Promise<Dependents[]>}
 */
export async function stepsAfterCancel(work) {
  const steps = await listSteps(work);
  const blocked = withFollowers(steps, waitingFor(steps, [work], NEEDS_SUCCESS));
  const released = waitingFor(steps, [work, ...blocked], ACCEPTS_FAILURE).filter(
    (step) => !blocked.includes(step),
  );
  return [
    named("Later steps that need a rerun of it", steps, blocked),
    named("Later steps that no longer wait for it", steps, released),
  ];
}

/**
 * All later steps, for an action whose effect on each depends on indexes or on timing.
 * @param {ApiObject} work
 * @returns {Promise<Dependents[]>}
 */
export async function laterSteps(work) {
  const steps = await listSteps(work);
  const direct = waitingFor(steps, [work], [...NEEDS_SUCCESS, ...ACCEPTS_FAILURE]);
  const outcome = "Later steps that wait for it, and may then never start";
  return [named(outcome, steps, withFollowers(steps, direct))];
}

/**
 * The work of a namespace that may wait, by the title of its type. Null if the user may not list it.
 * @typedef {Record<string, ApiObject[] | null>} Steps
 */

/**
 * @param {ApiObject} work
 * @returns {Promise<Steps>}
 */
async function listSteps({ metadata: { namespace } }) {
  const stoa = `/apis/stoa.dev/v1/namespaces/${namespace}`;
  const [Tasks, TaskGroups, Jobs] = await Promise.all([
    listObjects(`${stoa}/tasks`, "status.state=Pending"),
    listObjects(`${stoa}/taskgroups`),
    listObjects(`/apis/batch/v1/namespaces/${namespace}/jobs`),
  ]);
  return { Tasks, TaskGroups, Jobs };
}

/**
 * The steps that still wait for one of the parents to end in one of these ways.
 * @param {Steps} steps
 * @param {ApiObject[]} parents
 * @param {string[]} ends
 */
function waitingFor(steps, parents, ends) {
  const names = new Set(
    parents.map(({ kind, metadata }) => `${kind.toLowerCase()}/${metadata.name}`),
  );
  const waits = (/** @type {ApiObject} */ step) =>
    conditionsOf(step).some(({ type, reason }) => {
      const [, end = "", parent = ""] = DEPENDENCY.exec(type) ?? [];
      return reason !== "Met" && ends.includes(end) && names.has(parent);
    });
  const all = Object.values(steps).flatMap((list) => list ?? []);
  return all.filter((step) => waits(step) && !hasEnded(step));
}

/**
 * Adds the steps that need the success of these, also indirectly.
 * @param {Steps} steps
 * @param {ApiObject[]} found
 * @returns {ApiObject[]}
 */
function withFollowers(steps, found) {
  const more = [...new Set([...found, ...waitingFor(steps, found, NEEDS_SUCCESS)])];
  return more.length > found.length ? withFollowers(steps, more) : found;
}

/**
 * @param {string} outcome
 * @param {Steps} steps
 * @param {ApiObject[]} chosen
 */
function named(outcome, steps, chosen) {
  const objects = Object.entries(steps).map(([title, list]) =>
    namesOf(
      title,
      list?.filter((step) => chosen.includes(step)),
    ),
  );
  return { outcome, objects };
}
