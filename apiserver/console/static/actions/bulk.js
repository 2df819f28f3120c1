// Actions on the selected rows of a list. Each object gets its own request and its own result.

import { get } from "../api.js";
import { isPermitted } from "../cluster/access.js";
import { objectPath } from "../cluster/paths.js";
import { ROLLOUT_TYPES } from "../cluster/rollout.js";
import { h, text, update } from "../dom.js";
import { count, number } from "../format.js";
import { pluralTitle } from "../shell/navigation.js";
import { badge, button, table } from "../widgets.js";
import { deleteForm } from "./delete.js";
import { field, openDialog } from "./dialog.js";
import { replicasInput, restarting, scaling } from "./workload.js";

/** @typedef {import("../cluster/discovery.js").ResourceType} ResourceType */
/** @typedef {import("../types/views.js").ViewMetadata} ViewMetadata */

/**
 * @typedef {object} BulkForm
 * @property {string} effect
 * @property {HTMLElement[]} [fields]
 * @property {(target: {path: string, uid: string}, onWarning: (warning: string) => void) => Promise<unknown>} run
 */

/**
 * @typedef {object} BulkSelection
 * @property {ResourceType} type
 * @property {ViewMetadata[]} objects
 * @property {(uid: string) => void} deselect
 */

/** Over HTTP/1.1, a browser has six connections. */
const CONCURRENCY = 4;

/** @type {Record<string, (type: ResourceType) => BulkForm>} */
const FORMS = {
  Scale() {
    const input = replicasInput(null);
    return {
      effect: "Each gets this number of replicas.",
      fields: [field("Replicas", input)],
      run: ({ path }, onWarning) => scaling(path, input)(onWarning),
    };
  },
  Restart: () => ({
    effect: "The Pods of each are replaced, by its update strategy.",
    run: async ({ path }, onWarning) => restarting(path, await get(path))(onWarning),
  }),
  Delete: deleteForm,
};

/**
 * @param {BulkSelection} selection
 * @param {AbortSignal} signal
 */
export function bulkButtons(selection, signal) {
  const { type, objects } = selection;
  const mayAll = (/** @type {import("../cluster/access.js").Permission} */ permission) =>
    objects.every((metadata) => isPermitted({ type, object: { metadata } }, permission));
  const labels = [
    type.subresources.includes("scale") && mayAll({ verb: "patch", subresource: "scale" })
      ? "Scale"
      : [],
    ROLLOUT_TYPES.includes(type.id) && mayAll({ verb: "patch" }) ? "Restart" : [],
    type.verbs.includes("delete") && mayAll({ verb: "delete" }) ? "Delete" : [],
  ].flat();
  return labels.map((label) =>
    button(label, () => open(label, selection, signal), { class: label === "Delete" && "danger" }),
  );
}

/**
 * @param {string} label
 * @param {BulkSelection} selection
 * @param {AbortSignal} signal
 */
function open(label, { type, objects, deselect }, signal) {
  const form = FORMS[label](type);
  const [list, summary] = [h("div", { class: "bulk-list" }), h("p", { role: "status" })];
  /** @type {Map<string, {isAccepted: boolean, message: string}>} */
  const results = new Map();
  const row = (/** @type {ViewMetadata} */ { namespace, name, uid }) => {
    const { isAccepted, message } = results.get(uid) ?? {};
    const outcome = isAccepted ? badge("Accepted", "ok") : badge("Failed", "bad");
    const result = results.has(uid) ? [outcome, h("div", null, text(message))] : "–";
    return [text(namespace ? `${namespace}/${name}` : name), result];
  };
  const render = () => update(list, table("Objects", ["Name", "Result"], objects.map(row)));
  const runOne = async (/** @type {ViewMetadata} */ { namespace, name, uid }) => {
    /** @type {string[]} */
    const warnings = [];
    try {
      const path = objectPath(type, namespace, name);
      await form.run({ path, uid }, (one) => warnings.push(one));
      results.set(uid, { isAccepted: true, message: warnings.join("\n") });
      deselect(uid);
    } catch (error) {
      results.set(uid, { isAccepted: false, message: /** @type {Error} */ (error).message });
    }
    render();
  };
  const run = async (/** @type {HTMLDialogElement} */ dialog) => {
    const queue = objects.values();
    const work = async () => {
      // Closing the dialog cancels the requests that have not been sent.
      for (const one of queue) if (dialog.open) await runOne(one);
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
    const accepted = [...results.values()].filter(({ isAccepted }) => isAccepted).length;
    update(summary, `${number(accepted)} accepted, ${number(results.size - accepted)} failed.`);
    const close = button("Close", () => dialog.close(), { class: "primary" });
    dialog.querySelector(".buttons")?.replaceChildren(close);
    for (const one of form.fields ?? []) one.remove();
    close.focus();
  };
  render();
  const title = `${label} ${count(objects.length, type.kind, pluralTitle(type))}`;
  const content = [h("p", null, form.effect), form.fields, list, summary];
  openDialog({ title, label, isDestructive: label === "Delete", content, run }, signal);
}
