// The buttons of the actions that apply to an object, and that the user may use.

import { isPermitted, onRulesChange } from "../cluster/access.js";
import { ROLLOUT_TYPES } from "../cluster/rollout.js";
import { h, update } from "../dom.js";
import { cordon, drain, uncordon } from "./agent.js";
import { resumeSchedule, runNow, suspend } from "./cron_job.js";
import { remove } from "./delete.js";
import { openAction } from "./dialog.js";
import { runActions } from "./run.js";
import { restart, resume, rollBack, scale } from "./workload.js";

/** @typedef {import("./dialog.js").Action} Action */
/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function actionBar(live, signal) {
  const element = h("div", { class: "row", role: "group", "aria-label": "Actions" });
  const actionButton = (/** @type {Action} */ action, /** @type {number} */ at) => {
    const onclick = () => openAction(action, live, signal);
    return h("button", { key: at, onclick, class: action === remove && "danger" }, action.label);
  };
  const render = () => {
    const actions = actionsOf(live).filter(({ permission }) => isPermitted(live, permission));
    update(element, actions.map(actionButton));
  };
  live.follow(signal, render);
  onRulesChange(render, signal);
  return element;
}

/** @param {LiveObject} live */
function actionsOf({ type, object, isDeleted }) {
  const { spec } = object;
  if (isDeleted) return [];
  return [
    type.subresources.includes("scale") ? scale : [],
    ROLLOUT_TYPES.includes(type.id) ? [restart, rollBack(), ...(spec.paused ? [resume] : [])] : [],
    type.id === "cronjobs.batch" ? [runNow, spec.suspend ? resumeSchedule : suspend] : [],
    type.id === "agents.stoa.dev" ? [spec?.unschedulable ? uncordon : cordon, drain] : [],
    runActions({ type, object }),
    type.verbs.includes("delete") ? remove : [],
  ].flat();
}
