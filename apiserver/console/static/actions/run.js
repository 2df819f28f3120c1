// Cancel and Rerun of a Task, a TaskGroup, a Job or indexes of an array. The server plans each write
// with the code of `stoa cancel` and `stoa rerun`, and refuses what they would refuse.

import { get } from "../api.js";
import { isArray } from "../cluster/array.js";
import { h, text } from "../dom.js";
import { hasEnded, holds } from "../object/state.js";
import { query } from "../router.js";
import { affectedNames, dependentsView, namesOf } from "./dependents.js";
import { laterSteps, stepsAfterCancel } from "./later_steps.js";

/** @typedef {import("./dialog.js").Action} Action */
/** @typedef {import("../router.js").Params} Params */

/** @type {Record<string, string>} */
const NOUNS = { "tasks.stoa.dev": "task", "taskgroups.stoa.dev": "group", "jobs.batch": "Job" };

const EFFECTS = {
  cancel: "What runs is stopped, and what waits does not start. Runs, logs and files stay.",
  rerun: "It runs with the same command and resources. To change them, use stoa rerun.",
};

/**
 * The actions that the object's state suggests.
 * @param {Pick<import("../types/objects.js").LiveObject, "type" | "object">} live
 * @returns {Action[]}
 */
export function runActions({ type, object }) {
  const { spec, status = {} } = object;
  const noun = isArray(object) ? "array" : NOUNS[type.id];
  // A Pod and a pilot are started and stopped by their owners.
  if (!noun || spec.pod || spec.pilot) return [];

  // Whether an ended task restarts depends on more than its state, so the plan has the last word.
  const mayRestart = !spec.killed && (spec.restartPolicy ?? "Never") !== "Never";
  const hasWorkToRedo =
    type.id === "jobs.batch" ? holds(object, "Failed") || status.failedIndexes : hasEnded(object);
  return [
    hasEnded(object) && !mayRestart ? [] : planned("cancel", `Cancel ${noun}`, {}),
    // Only its framework can launch a Mesos task again.
    hasWorkToRedo && !spec.mesos ? planned("rerun", "Rerun", {}) : [],
  ].flat();
}

/**
 * @param {Params} filter selects the indexes
 * @param {string} [noun]
 */
export function indexActions(filter, noun = "indexes") {
  return {
    cancel: planned("cancel", `Cancel ${noun}`, filter),
    rerun: planned("rerun", `Rerun ${noun}`, filter),
  };
}

/**
 * @param {keyof typeof EFFECTS} action
 * @param {string} label
 * @param {Params} filter
 * @returns {Action}
 */
function planned(action, label, filter) {
  return {
    label,
    isDestructive: action === "cancel",
    permission: { verb: "patch" },
    async prepare({ path, object }) {
      /** @type {() => Promise<import("../types/array.js").WritePlan>} */
      const plan = () => get(`${path}/plan${query({ action, ...filter })}`);
      const [{ effects }, dependents] = await Promise.all([
        plan(),
        dependentsOf(object, action, filter),
      ]);
      const items = effects.map((effect) => h("li", null, text(effect)));
      const list = h("ul", { class: "plan-effects", tabindex: 0 }, items);
      return {
        effect: EFFECTS[action],
        details: h("div", { class: "stack" }, list, dependentsView(dependents)),
        affected: () => [...effects, ...affectedNames(dependents)],
        async run(send) {
          // A plan has the specs of all arrays that it resets, so an old one could undo a change.
          const { method, path: target, contentType, body } = await plan();
          return send(method, target, { body, contentType });
        },
      };
    },
  };
}

/**
 * The affected objects that a plan does not name.
 * @param {import("../types/objects.js").ApiObject} work
 * @param {keyof typeof EFFECTS} action
 * @param {Params} filter
 * @returns {Promise<import("./dependents.js").Dependents[]>}
 */
async function dependentsOf(work, action, filter) {
  if (action === "cancel") return query(filter) ? laterSteps(work) : stepsAfterCancel(work);
  if (work.kind !== "TaskGroup") return [];

  const { namespace, name } = work.metadata;
  /** @type {{name: string, ended?: string}[]} */
  const members = work.status?.members ?? [];
  const tasks = members
    .filter(({ ended }) => ended === "Finished")
    .map((member) => ({ metadata: { namespace, name: `${name}-${member.name}` } }));
  return [
    { outcome: "Run again, although they have succeeded", objects: [namesOf("Tasks", tasks)] },
  ];
}
