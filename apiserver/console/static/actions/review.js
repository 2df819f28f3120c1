// An action on one object, from the form that the user reads to the write that she confirms.

import { agreesWith, ChangedError, desiredState, guardedWrite } from "../cluster/guard.js";
import { h, text } from "../dom.js";
import { changeNotice } from "../object/change.js";
import { errorState, notice } from "../widgets.js";
import { abridged } from "./dependents.js";

/** @typedef {import("./dialog.js").ActionForm} ActionForm */
/** @typedef {import("./writes.js").Send} Send */
/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

export class ActionReview {
  /** Null while the action is impossible. @type {ActionForm | null} */
  form = null;
  #action;
  /** Its object is the one that the form describes. No watch changes it. */
  #seen;
  #hasShownNewcomers = false;

  /**
   * @param {import("./dialog.js").Action} action
   * @param {LiveObject} live
   */
  constructor(action, live) {
    this.#action = action;
    this.#seen = { ...live };
  }

  /** Builds the form, with the values of the one before it. Throws why the action is impossible. */
  async prepare() {
    const form = await this.#action.prepare(this.#seen);
    copyValues(this.form?.fields ?? [], form.fields ?? []);
    this.form = form;
  }

  /**
   * Runs the action and returns null. If something has changed since the form was built, it writes
   * nothing, builds the form again, and returns the difference.
   * @param {Send} send
   * @param {(warning: string) => void} onWarning
   * @returns {Promise<HTMLElement | null>}
   */
  async confirm(send, onWarning) {
    const { form } = this;
    if (!form) throw new Error("The action is not possible.");
    const { path, object } = this.#seen;
    const { dependsOn = desiredState } = this.#action;
    const isUnchanged = agreesWith(object, dependsOn);
    /** @type {Send} */
    const write = (method, target, options) => send(method, target, { ...options, onWarning });
    try {
      const newcomers = await this.#newcomers(form, isUnchanged);
      if (newcomers) return newcomers;
      await guardedWrite(path, object, isUnchanged, (current) => form.run(write, current));
      return null;
    } catch (error) {
      if (!(error instanceof ChangedError)) throw error;
      this.#seen = { ...this.#seen, object: error.current };
      const refusal = await this.prepare().catch((reason) => {
        this.form = null;
        return errorState(reason);
      });
      return h("div", { class: "stack" }, changeNotice(error, dependsOn), refusal ?? null);
    }
  }

  /**
   * Returns a notice if the action would stop objects that the form does not list. On a busy
   * cluster there are new ones every time, so this interrupts the user only once.
   * @param {ActionForm} form
   * @param {(current: LiveObject["object"]) => boolean} isUnchanged
   */
  async #newcomers(form, isUnchanged) {
    if (!form.affected || this.#hasShownNewcomers) return null;
    // A change of the object itself is often their cause, and says more.
    await guardedWrite(this.#seen.path, this.#seen.object, isUnchanged, async () => {});
    const latest = await this.#action.prepare(this.#seen);
    copyValues(form.fields ?? [], latest.fields ?? []);
    const listed = new Set(form.affected());
    const added = [...new Set(latest.affected?.())].filter((name) => !listed.has(name));
    if (added.length === 0) return null;

    this.form = latest;
    this.#hasShownNewcomers = true;
    const names = text(abridged(added, added.length));
    return notice(
      "warn",
      "Nothing was written, because the list below has changed. New in it:\n",
      names,
    );
  }
}

/**
 * The inputs among some fields, by their labels.
 * @param {HTMLElement[]} fields
 */
export function inputsOf(fields) {
  const inputs = fields.flatMap((field) => [
    ...field.querySelectorAll("input"),
    ...field.querySelectorAll("select"),
  ]);
  return new Map(inputs.map((input) => [input.ariaLabel, input]));
}

/**
 * Enters the values of some fields into those with the same labels.
 * @param {HTMLElement[]} from
 * @param {HTMLElement[]} to
 */
export function copyValues(from, to) {
  const sources = inputsOf(from);
  for (const [label, input] of inputsOf(to)) {
    const source = sources.get(label);
    if (!source) continue;
    if (input instanceof HTMLSelectElement) {
      if (![...input.options].some(({ value }) => value === source.value)) continue;
    } else if (source instanceof HTMLInputElement) {
      input.checked = source.checked;
    }
    input.value = source.value;
    input.dispatchEvent(new Event("input"));
  }
}
