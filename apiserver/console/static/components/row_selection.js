// The rows of a list that the user has selected, and the bar with the actions on them.

import { isPermitted } from "../cluster/access.js";
import { h, update } from "../dom.js";
import { number } from "../format.js";
import { button, errorState } from "../widgets.js";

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
  /** By uid. @type {Map<string, ViewMetadata>} */
  #selected = new Map();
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

  /**
   * A selected row that is not shown stays selected if it may be on another page.
   * @param {ViewMetadata[]} shown
   * @param {number} total of the rows on all pages
   */
  setRows(shown, total) {
    this.#shown = shown;
    const stillSelected = shown.filter(({ uid }) => this.#selected.has(uid));
    if (total === shown.length) this.#selected.clear();
    for (const object of stillSelected) this.#selected.set(object.uid, object);
    this.#renderBar();
  }

  /** @param {ViewMetadata} [object] by default, the checkbox is for all rows */
  checkbox(object) {
    const rows = (object ? [object] : this.#shown).filter((row) => mayChange(this.#type, row));
    if (rows.length === 0) return null;
    const checked = rows.every(({ uid }) => this.#selected.has(uid));
    const label = object ? `Select ${object.name}` : "Select all rows";
    const onchange = () => this.#set(rows, !checked);
    return h("input", { type: "checkbox", "aria-label": label, checked, onchange });
  }

  /**
   * @param {ViewMetadata[]} objects
   * @param {boolean} isSelected
   */
  #set(objects, isSelected) {
    for (const object of objects) {
      if (isSelected) this.#selected.set(object.uid, object);
      else this.#selected.delete(object.uid);
    }
    this.#onChange();
  }

  async #renderBar() {
    this.element.hidden = this.#selected.size === 0;
    if (this.element.hidden) return;
    try {
      // Most visits of a list need none of this code.
      const { bulkButtons } = await import("../actions/bulk.js");
      const objects = [...this.#selected.values()];
      const deselect = (/** @type {ViewMetadata} */ object) => this.#set([object], false);
      const hidden = objects.filter(
        (object) => !this.#shown.some(({ uid }) => uid === object.uid),
      ).length;
      update(
        this.element,
        h("strong", null, `${number(objects.length)} selected`),
        hidden > 0 && h("span", { class: "muted" }, `${number(hidden)} not on this page`),
        bulkButtons({ type: this.#type, objects, deselect }, this.#signal),
        button("Clear selection", () => this.#set(objects, false)),
      );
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
