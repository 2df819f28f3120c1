// An action on the selected rows of a list. Each object gets its own review, request and result.

import { isPermitted } from "../cluster/access.js";
import { readIfExists } from "../cluster/guard.js";
import { objectPath } from "../cluster/paths.js";
import { ROLLOUT_TYPES } from "../cluster/rollout.js";
import { h, text, update } from "../dom.js";
import { count, number } from "../format.js";
import { pluralTitle } from "../shell/navigation.js";
import { badge, button, table } from "../widgets.js";
import { remove } from "./delete.js";
import { nameOf } from "./dependents.js";
import { allowConfirming, openDialog } from "./dialog.js";
import { ActionReview, copyValues, inputsOf } from "./review.js";
import { restart, scale } from "./workload.js";

/** @typedef {import("./dialog.js").Action} Action */
/** @typedef {import("../types/views.js").ViewMetadata} ViewMetadata */

/**
 * @typedef {object} BulkSelection
 * @property {import("../cluster/discovery.js").ResourceType} type
 * @property {ViewMetadata[]} objects
 * @property {(object: ViewMetadata) => void} deselect
 */

/**
 * @typedef {object} BulkRow
 * @property {ViewMetadata} metadata
 * @property {HTMLElement} cell shows what the action will do, and then its result
 * @property {ActionReview | null} review null unless the action is possible, and still to be done
 * @property {boolean} [isAccepted]
 */

/** Over HTTP/1.1, a browser has six connections. */
const CONCURRENCY = 4;

/**
 * @param {BulkSelection} selection
 * @param {AbortSignal} signal
 */
export function bulkButtons(selection, signal) {
  const { type, objects } = selection;
  const isPermittedOnAll = (/** @type {Action} */ { permission }) =>
    objects.every((metadata) => isPermitted({ type, object: { metadata } }, permission));
  const actions = [
    type.subresources.includes("scale") ? scale : [],
    ROLLOUT_TYPES.includes(type.id) ? restart : [],
    type.verbs.includes("delete") ? remove : [],
  ].flat();
  return actions.filter(isPermittedOnAll).map((action) =>
    button(action.label, () => open(action, selection, signal), {
      class: action.isDestructive && "danger",
    }),
  );
}

/**
 * @param {Action} action
 * @param {BulkSelection} selection
 * @param {AbortSignal} signal
 */
async function open(action, selection, signal) {
  const { label, isDestructive } = action;
  const { type, objects, deselect } = selection;
  /** @type {BulkRow[]} */
  const rows = objects.map((metadata) => ({
    metadata,
    cell: h("div", { class: "stack" }, "…"),
    review: null,
  }));
  const shared = h("div", { class: "stack notices" });
  const summary = h("p", { role: "status", tabindex: -1 });
  /** @type {import("./dialog.js").DialogOptions["run"]} */
  const run = async (dialog, send) => {
    shared.inert = true;
    await forEachRow(rows, dialog, (row) => confirmRow(row, send, deselect));
    shared.inert = false;
    update(summary, summaryOf(rows));
    if (rows.some(({ review }) => review)) return summary.focus();

    shared.remove();
    const close = button("Close", () => dialog.close(), { class: "primary" });
    dialog.querySelector(".buttons")?.replaceChildren(close);
    close.focus();
  };
  const cells = rows.map(({ metadata, cell }) => [text(nameOf({ metadata })), cell]);
  const list = h("div", { class: "bulk-list" }, table("Objects", ["Name", "Outcome"], cells));
  const title = `${label} ${count(objects.length, type.kind, pluralTitle(type))}`;
  const content = [shared, list, summary];
  const dialog = openDialog({ title, label, isDestructive, content, run }, signal);
  if (!dialog) return;

  allowConfirming(dialog, false);
  await forEachRow(rows, dialog, (row) => prepareRow(row, action, selection));
  showForms(rows, shared);
  allowConfirming(
    dialog,
    rows.some(({ review }) => review),
  );
}

/**
 * @param {BulkRow[]} rows
 * @param {HTMLDialogElement} dialog closing it cancels the requests that have not been sent
 * @param {(row: BulkRow) => Promise<void>} work
 */
async function forEachRow(rows, dialog, work) {
  const queue = rows.values();
  const worker = async () => {
    for (const row of queue) if (dialog.open) await work(row);
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, worker));
}

/**
 * @param {BulkRow} row
 * @param {Action} action
 * @param {BulkSelection} selection
 */
async function prepareRow(row, action, { type, deselect }) {
  const { namespace, name, uid } = row.metadata;
  try {
    const path = objectPath(type, namespace, name);
    const object = await readIfExists(path);
    if (!object || object.metadata.uid !== uid) {
      deselect(row.metadata);
      throw new Error(object ? "It was deleted and created again." : "It no longer exists.");
    }
    /** @type {import("../types/objects.js").LiveObject["follow"]} */
    const follow = (_signal, listener) => listener(object);
    const review = new ActionReview(action, { type, path, object, isDeleted: false, follow });
    await review.prepare();
    row.review = review;
  } catch (error) {
    showResult(row, badge("Failed", "bad"), text(/** @type {Error} */ (error).message));
  }
}

/**
 * Shows what all forms have in common in `shared`, and the rest in their rows.
 * @param {BulkRow[]} rows
 * @param {HTMLElement} shared
 */
function showForms(rows, shared) {
  const forms = rows.flatMap(({ review }) => review?.form ?? []);
  if (forms.length === 0) return;
  const isSameEffect = forms.every(({ effect }) => effect === forms[0].effect);
  for (const { review, cell } of rows) {
    if (!review?.form) continue;
    const { effect, details } = review.form;
    cell.replaceChildren(...(isSameEffect ? [] : [h("p", null, effect)]), details ?? "");
  }

  const copy = (/** @type {HTMLElement} */ field) =>
    /** @type {HTMLElement} */ (field.cloneNode(true));
  const fields = (forms[0].fields ?? []).map(copy);
  for (const [label, input] of inputsOf(fields)) {
    const differs = forms.some(
      (form) => inputsOf(form.fields ?? []).get(label)?.value !== input.value,
    );
    if (differs) input.value = "";
  }
  shared.addEventListener("input", () => {
    for (const { review } of rows) copyValues(fields, review?.form?.fields ?? []);
  });
  shared.append(...(isSameEffect ? [h("p", null, forms[0].effect)] : []), ...fields);
}

/**
 * A row that has changed keeps its review, so that the user can confirm it again.
 * @param {BulkRow} row
 * @param {import("./writes.js").Send} send
 * @param {BulkSelection["deselect"]} deselect
 */
async function confirmRow(row, send, deselect) {
  const { review } = row;
  if (!review) return;
  row.review = null;
  /** @type {string[]} */
  const warnings = [];
  try {
    const change = await review.confirm(send, (warning) => warnings.push(warning));
    if (change) {
      showResult(row, badge("Changed", "warn"), change);
      row.cell.append(review.form?.details ?? "");
      if (review.form) row.review = review;
      return;
    }
    showResult(row, badge("Accepted", "ok"), text(warnings.join("\n")));
    row.isAccepted = true;
    deselect(row.metadata);
  } catch (error) {
    showResult(row, badge("Failed", "bad"), text(/** @type {Error} */ (error).message));
  }
}

/** @param {BulkRow[]} rows */
function summaryOf(rows) {
  const accepted = rows.filter(({ isAccepted }) => isAccepted).length;
  const changed = rows.filter(({ review }) => review).length;
  const ended = `${number(accepted)} accepted, ${number(rows.length - accepted - changed)} failed.`;
  return changed > 0 ? `${ended} Confirm again for the ${number(changed)} that changed.` : ended;
}

/**
 * @param {BulkRow} row
 * @param {HTMLElement} outcome
 * @param {HTMLElement} detail
 */
function showResult({ cell }, outcome, detail) {
  cell.replaceChildren(h("div", null, outcome, h("div", null, detail)));
}
