// The buttons of the actions that apply to an object. One that the user may not use shows a lock.

import { request } from "../api.js";
import { denial } from "../cluster/access.js";
import { ROLLOUT_TYPES } from "../cluster/rollout.js";
import { h, update } from "../dom.js";
import { icon } from "../icons.js";
import { cordon, drain, uncordon } from "./agent.js";
import { field, openAction } from "./dialog.js";
import { restart, resume, rollBack, scale } from "./workload.js";

/** @typedef {import("./dialog.js").Action} Action */
/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

/** The values of `propagationPolicy`, with `stoa delete`'s default first. */
const CASCADES = [
  ["Background", "Delete them afterwards"],
  ["Foreground", "Delete them first"],
  ["Orphan", "Keep them"],
];

/** @type {Action} */
const remove = {
  label: "Delete",
  isDestructive: true,
  permission: { verb: "delete" },
  prepare({ type, path, object }) {
    const cascade = h(
      "select",
      null,
      CASCADES.map(([value, name]) => h("option", { value }, name)),
    );
    // The uid keeps this from deleting a later object of the same name.
    const preconditions = { uid: object.metadata.uid };
    const body = () => ({
      apiVersion: "v1",
      kind: "DeleteOptions",
      propagationPolicy: cascade.value,
      preconditions,
    });
    const contents =
      type.id === "namespaces" ? "Every object in the namespace is deleted too. " : "";
    return {
      effect: `${contents}This cannot be undone.`,
      fields: [field("Objects that it owns", cascade)],
      run: (onWarning) => request("DELETE", path, { body: body(), onWarning }),
    };
  },
};

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function actionBar(live, signal) {
  const element = h("div", { class: "row", role: "group", "aria-label": "Actions" });
  /** Why each permission is missing; "" if it is not, or while that is unknown. @type {Map<string, string>} */
  const denials = new Map();
  const actionButton = (/** @type {Action} */ action, /** @type {number} */ at) => {
    const key = JSON.stringify(action.permission);
    if (!denials.has(key)) {
      denials.set(key, "");
      denial(live, action.permission).then((reason) => {
        denials.set(key, reason);
        render();
      });
    }
    const title = denials.get(key) || null;
    const onclick = () => openAction(action, live, signal);
    const props = {
      key: at,
      title,
      onclick,
      class: title ? "muted" : action === remove && "danger",
    };
    return h("button", props, title && icon("lock"), action.label);
  };
  const render = () => update(element, actionsOf(live).map(actionButton));
  live.follow(signal, render);
  return element;
}

/** @param {LiveObject} live */
function actionsOf({ type, object: { spec }, isDeleted }) {
  if (isDeleted) return [];
  return [
    type.subresources.includes("scale") ? scale : [],
    ROLLOUT_TYPES.includes(type.id) ? [restart, rollBack(), ...(spec.paused ? [resume] : [])] : [],
    type.id === "agents.stoa.dev" ? [spec?.unschedulable ? uncordon : cordon, drain] : [],
    type.verbs.includes("delete") ? remove : [],
  ].flat();
}
