// The dialog in which an action is confirmed, and in which its failure or a missing permission shows.

import { denial } from "../cluster/access.js";
import { MERGE_PATCH } from "../cluster/merge.js";
import { toast } from "../components/toast.js";
import { h, text, update } from "../dom.js";
import { query } from "../router.js";
import { button, confirmButton, errorState } from "../widgets.js";
import { ActionReview } from "./review.js";
import { writeUntil } from "./writes.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */
/** @typedef {import("../cluster/guard.js").Current} Current */
/** @typedef {import("./writes.js").Send} Send */

/**
 * @typedef {object} Action
 * @property {string} label
 * @property {boolean} [isDestructive]
 * @property {import("../cluster/access.js").Permission} permission
 * @property {import("../cluster/guard.js").Dependencies} [dependsOn] if these fields change, the
 *   user must confirm again. By default, all but the status
 * @property {(live: LiveObject) => ActionForm | Promise<ActionForm>} prepare throws why it is
 *   impossible. `live.object` stays what the user sees. It is called again after a change
 */

/**
 * @typedef {object} ActionForm
 * @property {string} effect what the action will do
 * @property {HTMLElement[]} [fields]
 * @property {HTMLElement} [details] what it will change, stop or orphan
 * @property {() => string[]} [affected] names the other objects that it will stop or orphan
 * @property {(send: Send, current: Current) => Promise<any>} run is called again after a conflict
 */

/**
 * @param {Action} action
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export async function openAction(action, live, signal) {
  const { label, isDestructive, permission } = action;
  const subject = `${live.type.kind} ${live.object.metadata.name}`;
  const outcome = h("div", { class: "notices", tabindex: -1 });
  const body = h("div", { class: "stack notices" });
  const review = new ActionReview(action, live);
  const showForm = () => {
    const { effect, fields = [], details = [] } = review.form ?? {};
    body.replaceChildren(...[effect ? h("p", null, effect) : [], fields, details].flat());
  };
  /** @type {DialogOptions["run"]} */
  const run = async (dialog, send) => {
    /** @type {string[]} */
    const warnings = [];
    try {
      const change = await review.confirm(send, (warning) => warnings.push(warning));
      if (!change) {
        dialog.close();
        return toast("ok", [`${label}: accepted for ${subject}.`, ...warnings].join("\n"));
      }
      outcome.replaceChildren(change);
      showForm();
      allowConfirming(dialog, review.form !== null);
    } catch (error) {
      outcome.replaceChildren(errorState(error));
    }
    // A key that is still held down must not confirm what the user has not read.
    outcome.focus();
  };

  try {
    const refusal = await denial(live, permission);
    if (refusal) throw new Error(refusal);
    await review.prepare();
    showForm();
  } catch (error) {
    update(outcome, errorState(error));
  }
  const title = [`${label}: `, text(subject)];
  const options = { title, label, isDestructive, content: [outcome, body] };
  const dialog = openDialog({ ...options, run: review.form ? run : null }, signal);
  dialog?.addEventListener("close", () => {
    // The page of the new object takes the place of this one, and closes its dialog.
    if (!signal.aborted || !live.isDeleted) return;
    toast("warn", `${label}: ${subject} was deleted or replaced. Nothing was written.`);
  });
}

/**
 * @typedef {object} DialogOptions
 * @property {import("../dom.js").Child} title
 * @property {string} label of the button that confirms
 * @property {boolean | undefined} isDestructive
 * @property {import("../dom.js").Child} content
 * @property {((dialog: HTMLDialogElement, send: Send) => Promise<void>) | null} run null if it
 *   cannot be confirmed
 */

/**
 * @param {DialogOptions} options
 * @param {AbortSignal} signal
 */
export function openDialog({ title, label, isDestructive, content, run }, signal) {
  if (signal.aborted || document.querySelector("dialog")) return null;
  const confirm = confirmButton(label, null, isDestructive ? "primary danger" : "primary");
  confirm.disabled = !run;
  const heading = h("h2", { id: "action-title" }, title);
  // The event `close` may come a frame later, which is too late to hold a write back.
  const dismissed = new AbortController();
  const dismiss = () => {
    dismissed.abort();
    dialog.close();
  };
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!run || confirm.ariaDisabled) return;
    confirm.ariaDisabled = "true";
    await writeUntil(dismissed.signal, heading.textContent, (send) => run(dialog, send));
    confirm.ariaDisabled = null;
  };
  // "Cancel" beside "Cancel array" would not say which of them stops the work.
  const dismissal = label.startsWith("Cancel") ? "Close" : "Cancel";
  /** @type {HTMLDialogElement} */
  const dialog = h(
    "dialog",
    { "aria-labelledby": "action-title", oncancel: dismiss, onclose: () => dialog.remove() },
    h(
      "form",
      { class: "stack", onsubmit },
      heading,
      content,
      h(
        "div",
        { class: "row buttons" },
        button(dismissal, dismiss, { autofocus: isDestructive }),
        confirm,
      ),
    ),
  );
  signal.addEventListener("abort", dismiss);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * @param {HTMLDialogElement} dialog
 * @param {boolean} isAllowed
 */
export function allowConfirming(dialog, isAllowed) {
  dialog.querySelector("[type=submit]")?.toggleAttribute("disabled", !isAllowed);
}

/**
 * An input with its label above it.
 * @param {string} label
 * @param {HTMLElement} input
 */
export function field(label, input) {
  input.ariaLabel = label;
  return h("label", { class: "field" }, label, input);
}

/**
 * Returns the `run` of an action that sends one patch: a JSON patch if it is an array.
 * @param {string} path
 * @param {string} fieldManager
 * @param {(current: Current["object"]) => Record<string, any>} build
 * @returns {ActionForm["run"]}
 */
export function patching(path, fieldManager, build) {
  return (send, { object, preconditions }) => {
    const patch = build(object);
    const sendAs = (/** @type {string} */ contentType, /** @type {object} */ body) =>
      send("PATCH", path + query({ fieldManager }), { body, contentType });
    if (!Array.isArray(patch)) {
      return sendAs(MERGE_PATCH, { ...patch, metadata: { ...patch.metadata, ...preconditions } });
    }
    const required = Object.entries(preconditions).map(([name, value]) => ({
      op: "replace",
      path: `/metadata/${name}`,
      value,
    }));
    return sendAs("application/json-patch+json", [...patch, ...required]);
  };
}
