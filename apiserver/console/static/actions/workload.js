// Actions on workloads, with the requests of `stoa scale` and `stoa rollout`.

import { get } from "../api.js";
import { desiredState } from "../cluster/guard.js";
import { podSelector, revisionSource, revisionsOf, rolledBack } from "../cluster/rollout.js";
import { h, update } from "../dom.js";
import { age, count } from "../format.js";
import { fieldsDiff } from "../object/change.js";
import { query } from "../router.js";
import { dependentsView, listNames } from "./dependents.js";
import { field, patching } from "./dialog.js";

/** @typedef {import("./dialog.js").Action} Action */
/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/** @type {Action} */
export const scale = {
  label: "Scale",
  permission: { verb: "patch", subresource: "scale" },
  // A custom resource may keep its replicas in any field.
  dependsOn: ({ spec }) => ({
    spec: spec?.replicas === undefined ? spec : { replicas: spec.replicas },
  }),
  async prepare({ path, object }) {
    const current = object.spec?.replicas ?? (await get(`${path}/scale`)).spec.replicas ?? 0;
    const limits = { min: 0, max: 2 ** 31 - 1, required: true };
    const input = h("input", { type: "number", ...limits, value: current });
    const details = h("p");
    input.addEventListener("input", () => update(details, scaling(input.valueAsNumber - current)));
    const patch = () => ({ spec: { replicas: input.valueAsNumber } });
    return {
      effect: `The number of replicas is now ${current}.`,
      fields: [field("Replicas", input)],
      details,
      run: patching(`${path}/scale`, "stoa-scale", patch),
    };
  },
};

/** @param {number} added */
function scaling(added) {
  if (!added) return null;
  return `This ${added > 0 ? "starts" : "stops"} ${count(Math.abs(added), "replica")}.`;
}

/** @type {Action} */
export const restart = {
  label: "Restart",
  permission: { verb: "patch" },
  dependsOn: rolloutSpec,
  async prepare({ path, object }) {
    rejectPaused(object);
    return {
      effect: "All of its Pods are replaced, by its update strategy.",
      details: await replacedPods(object),
      run: patching(path, "stoa-rollout", () => {
        const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
        return { spec: { template: { metadata: { annotations } } } };
      }),
    };
  },
};

/** @type {Action} */
export const resume = {
  label: "Resume",
  permission: { verb: "patch" },
  dependsOn: rolloutSpec,
  async prepare({ path, object }) {
    // Resuming needs no permission to list the revisions.
    const [latest] = await readRevisions(object).catch(() => []);
    const diff = latest && fieldsDiff(object.kind, latest.template, object.spec.template);
    return {
      effect: "Changes of its template are rolled out again.",
      details: h("div", { class: "stack" }, diff, diff && (await replacedPods(object))),
      run: patching(path, "stoa-rollout", () => ({ spec: { paused: null } })),
    };
  },
};

/**
 * @param {number} [proposed] the revision that is selected at first; by default the previous one
 * @returns {Action}
 */
export function rollBack(proposed) {
  return {
    label: "Roll back",
    permission: { verb: "patch" },
    dependsOn: revisedFields,
    async prepare({ path, object }) {
      rejectPaused(object);
      const [all, pods] = await Promise.all([readRevisions(object), replacedPods(object)]);
      const revisions = all.filter(({ isCurrent }) => !isCurrent);
      if (revisions.length === 0) throw new Error("It has no earlier revision.");
      const options = revisions.map(({ number, source: { metadata } }) => {
        const cause = metadata.annotations?.["kubernetes.io/change-cause"] ?? metadata.name;
        const label = `${number}: ${cause} (${age(metadata.creationTimestamp)} old)`;
        return h("option", { value: number, selected: number === proposed }, label);
      });
      const choice = h("select", null, options);
      const chosen = (/** @type {ApiObject} */ from) =>
        rolledBack(from, revisions[choice.selectedIndex]);

      const changes = h("div");
      const showChanges = () =>
        update(
          changes,
          fieldsDiff(object.kind, revisedFields(object), revisedFields(chosen(object))),
        );
      choice.addEventListener("input", showChanges);
      showChanges();
      return {
        effect: "Its Pods are replaced with those of the chosen revision, by its update strategy.",
        fields: [field("Revision", choice)],
        details: h("div", { class: "stack" }, changes, pods),
        run: patching(path, "stoa-rollout", (current) => {
          const { metadata, spec } = chosen(current);
          return [
            { op: "replace", path: "/spec/template", value: spec.template },
            { op: "add", path: "/metadata/annotations", value: metadata.annotations ?? {} },
          ];
        }),
      };
    },
  };
}

/**
 * An autoscaler changes the replicas at any time, and a rollout does not depend on them.
 * @param {ApiObject} workload
 */
function rolloutSpec({ spec: { replicas: _replicas, ...spec } }) {
  return { spec };
}

/** @param {ApiObject} workload */
function revisedFields(workload) {
  const { annotations } = desiredState(workload).metadata;
  return { metadata: { annotations }, ...rolloutSpec(workload) };
}

/** @param {ApiObject} workload */
async function readRevisions(workload) {
  const { path, selectors } = revisionSource(workload);
  return revisionsOf(workload, (await get(path + query(selectors))).items);
}

/** @param {ApiObject} workload */
async function replacedPods(workload) {
  const labelSelector = podSelector(workload);
  const pods = await listNames("pods", workload.metadata.namespace, { labelSelector });
  const isManual = workload.spec.updateStrategy?.type === "OnDelete";
  const outcome = isManual ? "Replaced only once you delete them" : "Stopped and replaced";
  return dependentsView([{ outcome, objects: [pods] }]);
}

/** @param {ApiObject} workload */
function rejectPaused({ spec }) {
  if (spec.paused) throw new Error("It is paused. Resume it first.");
}
