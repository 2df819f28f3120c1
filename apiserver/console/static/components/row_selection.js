// The rows of a list that the user has selected, and the bar with the actions on them.

import { isPermitted } from "../cluster/access.js";
import { h, update } from "../dom.js";
import { number } from "../format.js";
import { errorState } from "../widgets.js";

/** @typedef {import("../types/views.js").ViewMetadata} ViewMetadata */

export class RowSelection {
  element = h("div", {
    class: "row toolbar selection",
    role: "group",
    "aria-label": "Selected rows",
    hidden: true,
  });
  /** @type {ViewMetadata[]} */
  #shown = [];
  /** @type {Set<string>} */
  #uids = new Set();
  #type;
  #signal;
  #onChange;

  /**
   * @param {import("../cluster/discovery.js").ResourceType} type
   * @param {AbortSignal} signal
   * @param {() => void} onChange renders the rows again
   */
  constructor(type, signal, onChange) {
    this.#type = type;
    this.#signal = signal;
    this.#onChange = onChange;
  }

  /** @param {ViewMetadata[]} shown an action never applies to a row that has left the page */
  setRows(shown) {
    this.#shown = shown;
    this.#uids = new Set(shown.map(({ uid }) => uid).filter((uid) => this.#uids.has(uid)));
    this.#renderBar();
  }

  /** @param {ViewMetadata} [object] by default, the checkbox is for all rows */
  checkbox(object) {
    const rows = (object ? [object] : this.#shown).filter((row) => mayChange(this.#type, row));
    if (rows.length === 0) return null;
    const uids = rows.map(({ uid }) => uid);
    const checked = uids.every((uid) => this.#uids.has(uid));
    const label = object ? `Select ${object.name}` : "Select all rows";
    const onchange = () => this.#set(uids, !checked);
    return h("input", { type: "checkbox", "aria-label": label, checked, onchange });
  }

  /**
   * @param {string[]} uids
   * @param {boolean} isSelected
   */
  #set(uids, isSelected) {
    for (const uid of uids) this.#uids[isSelected ? "add" : "delete"](uid);
    this.#onChange();
  }

  async #renderBar() {
    this.element.hidden = this.#uids.size === 0;
    if (this.element.hidden) return;
    try {
      // Most visits of a list need none of this code.
      const { bulkButtons } = await import("../actions/bulk.js");
      const objects = this.#shown.filter(({ uid }) => this.#uids.has(uid));
      const deselect = (/** @type {string} */ uid) => this.#set([uid], false);
      const buttons = bulkButtons({ type: this.#type, objects, deselect }, this.#signal);
      update(this.element, h("strong", null, `${number(objects.length)} selected`), buttons);
    } catch (error) {
      update(this.element, errorState(error));
    }
  }
}

/**
 * Returns true if the user may use one of the bulk actions on an object.
 * @param {import("../cluster/discovery.js").ResourceType} type
 * @param {ViewMetadata} metadata
 */
function mayChange(type, metadata) {
  const permissions = [
    ...(type.verbs.includes("delete") ? [{ verb: "delete" }] : []),
    ...(type.subresources.includes("scale") ? [{ verb: "patch", subresource: "scale" }] : []),
    ...(type.group === "apps" ? [{ verb: "patch" }] : []),
  ];
  return permissions.some((permission) => isPermitted({ type, object: { metadata } }, permission));
}
