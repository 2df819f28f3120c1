// Actions on agents, with the requests of `stoa cordon`, `stoa uncordon` and `stoa drain`.

import { get } from "../api.js";
import { fieldEquals } from "../cluster/watch.js";
import { h, text } from "../dom.js";
import { query } from "../router.js";
import { notice } from "../widgets.js";
import { field, patching } from "./dialog.js";

/** @typedef {import("./dialog.js").Action} Action */

const FIELD_MANAGER = "stoa";

/** @type {Action} */
export const cordon = {
  label: "Cordon",
  permission: { verb: "patch" },
  prepare: ({ path }) => ({
    effect: "No new task is placed on it. Its tasks keep running.",
    run: patching(path, FIELD_MANAGER, () => ({ spec: { unschedulable: true } })),
  }),
};

/** @type {Action} */
export const uncordon = {
  label: "Uncordon",
  permission: { verb: "patch" },
  prepare: (live) => ({
    effect: "It receives tasks again. This also cancels a drain, and maintenance that has started.",
    run: patching(live.path, FIELD_MANAGER, () => {
      /** @type {{from: string}[]} */
      const windows = live.object.spec.maintenance ?? [];
      const later = windows.filter(({ from }) => Date.parse(from) > Date.now());
      const maintenance = later.length < windows.length ? later : undefined;
      return { spec: { unschedulable: false, drain: null, maintenance } };
    }),
  }),
};

/** @type {Action} */
export const drain = {
  label: "Drain",
  isDestructive: true,
  permission: { verb: "patch" },
  async prepare({ path, object }) {
    const lost = await podsWithoutController(object.metadata.name);
    const warning = ["No controller will replace these Pods: ", text(lost.join(", "))];
    const deadline = h("input", { placeholder: "never; or e.g. 10m" });
    const reason = h("input", { placeholder: "shown to the owners of the evicted tasks" });
    // The nulls clear an earlier drain, so that this one starts fresh.
    const terms = () => ({
      since: null,
      afterwards: null,
      deadline: deadline.value.trim() || null,
      reason: reason.value || null,
    });
    return {
      effect:
        "It is cordoned, and its tasks are stopped as their disruption budgets allow; after the deadline, regardless of them. A task starts again elsewhere if its restart policy says so. A Pod is deleted, and only its controller can replace it. The data of emptyDir volumes is deleted.",
      fields: [
        ...(lost.length > 0 ? [notice("warn", warning)] : []),
        field("Deadline", deadline),
        field("Reason", reason),
      ],
      run: patching(path, FIELD_MANAGER, () => ({ spec: { unschedulable: true, drain: terms() } })),
    };
  },
};

/**
 * The names of an agent's Pods that have no controller; none if the user may not list them.
 * @param {string} agent
 */
async function podsWithoutController(agent) {
  const fieldSelector = `${fieldEquals("spec.nodeName", agent)},status.phase!=Succeeded,status.phase!=Failed`;
  /** @type {import("../types/views.js").ViewPage | null} */
  const page = await get(`/api/v1/pods${query({ view: "true", fieldSelector, limit: 500 })}`).catch(
    () => null,
  );
  return (page?.rows ?? [])
    .map(({ object }) => object.metadata)
    .filter(({ ownerReferences }) => !ownerReferences?.some(({ controller }) => controller))
    .map(({ namespace, name }) => `${namespace}/${name}`);
}
