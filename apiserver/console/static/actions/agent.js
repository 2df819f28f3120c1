// Actions on agents, with the requests of `stoa cordon`, `stoa uncordon` and `stoa drain`.

import { h } from "../dom.js";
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
  prepare({ path }) {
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
        "It is cordoned, and its tasks move to other agents as their disruption budgets and restart policies allow. After the deadline, the remaining tasks are stopped regardless.",
      fields: [field("Deadline", deadline), field("Reason", reason)],
      run: patching(path, FIELD_MANAGER, () => ({ spec: { unschedulable: true, drain: terms() } })),
    };
  },
};
