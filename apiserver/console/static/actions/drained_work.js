// What a drain does to each Pod and Task of an agent. The rules are those of
// controllers/src/reconcile/drain/decision.rs, and the losses those that `stoa drain` refuses.

import { fieldEquals } from "../cluster/watch.js";
import { listObjects, namesOf } from "./dependents.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/**
 * @typedef {object} DrainedRun
 * @property {ApiObject} object
 * @property {boolean} isLeftToFinish until the deadline, if there is one
 * @property {boolean} runsAgain after it has been stopped
 */

const ACTIVE_STATES = ["Staging", "Starting", "Running", "Unreachable"];

/**
 * Lists an agent's work. Returns a function that sorts it by the outcome of a drain.
 * @param {string} agent
 * @returns {Promise<(deadline: string | null) => import("./dependents.js").Dependents[]>}
 */
export async function drainedWork(agent) {
  const unfinished = "status.phase!=Succeeded,status.phase!=Failed";
  const [allPods, allTasks] = await Promise.all([
    listObjects("/api/v1/pods", `${fieldEquals("spec.nodeName", agent)},${unfinished}`),
    listObjects(
      "/apis/stoa.dev/v1/tasks",
      `${fieldEquals("spec.agent", agent)},status.state!=Finished,status.state!=Failed`,
    ),
  ]);
  const pods = allPods?.filter((pod) => controllerOf(pod)?.kind !== "DaemonSet").map(podRun);
  // A Pod stands for its task.
  const tasks = allTasks
    ?.filter(({ spec, status }) => !spec.pod && ACTIVE_STATES.includes(status?.state))
    .map(taskRun);
  const where = (/** @type {(run: DrainedRun) => unknown} */ matches) => [
    namesOf(
      "Pods",
      pods?.filter(matches).map(({ object }) => object),
    ),
    namesOf(
      "Tasks",
      tasks?.filter(matches).map(({ object }) => object),
    ),
  ];

  return (deadline) => {
    const isStopped = (/** @type {DrainedRun} */ run) => deadline || !run.isLeftToFinish;
    const atDeadline = [
      {
        outcome: `Stopped at ${deadline}, and not started again`,
        objects: where((run) => run.isLeftToFinish && !run.runsAgain),
      },
      {
        outcome: `Stopped at ${deadline}, and started again from the beginning`,
        objects: where((run) => run.isLeftToFinish && run.runsAgain),
      },
    ];
    const untilTheirEnd = {
      outcome: "Left to run until they end",
      objects: where((run) => run.isLeftToFinish),
      isExpected: true,
    };
    return [
      {
        outcome: "Deleted, and no controller replaces them",
        objects: where((run) => !run.isLeftToFinish && !run.runsAgain),
      },
      ...(deadline ? atDeadline : [untilTheirEnd]),
      {
        outcome: "Their emptyDir volumes are deleted",
        objects: where((run) => isStopped(run) && hasEmptyDir(run.object)),
      },
      {
        outcome: "Stopped with their whole group, also on other agents",
        objects: where((run) => isStopped(run) && run.object.spec.group),
      },
      {
        outcome: "Stopped, and started again on another agent",
        objects: where((run) => !run.isLeftToFinish && run.runsAgain),
        isExpected: true,
      },
    ];
  };
}

/**
 * @param {ApiObject} object
 * @returns {DrainedRun}
 */
function podRun(object) {
  const isLeftToFinish = object.spec.restartPolicy === "Never";
  return { object, isLeftToFinish, runsAgain: controllerOf(object) !== undefined };
}

/**
 * @param {ApiObject} object
 * @returns {DrainedRun}
 */
function taskRun(object) {
  const { mesos, pilot, restartPolicy = "Never", submission } = object.spec;
  const requeue = submission?.script?.requeue;
  // A Mesos framework is notified, and decides itself what follows.
  if (mesos) return { object, isLeftToFinish: false, runsAgain: true };
  if (pilot) return { object, isLeftToFinish: true, runsAgain: requeue !== false };
  const isLeftToFinish = restartPolicy === "Never";
  return { object, isLeftToFinish, runsAgain: !isLeftToFinish || requeue === true };
}

/** @param {ApiObject} object */
function controllerOf({ metadata }) {
  return metadata.ownerReferences?.find(({ controller }) => controller);
}

/** @param {ApiObject} object */
function hasEmptyDir({ spec }) {
  return spec.volumes?.some((/** @type {any} */ { emptyDir }) => emptyDir);
}
