// One page of an array's indexes, each with its last run, and the actions on those that are selected.

import { openAction } from "../../actions/dialog.js";
import { indexActions } from "../../actions/run.js";
import { h, text, update } from "../../dom.js";
import { bytes, count, runTime } from "../../format.js";
import { followParams, linkWith, query } from "../../router.js";
import { button, emptyState, loading, table } from "../../widgets.js";
import { currentFilter, filterControls, pager, stateBadge } from "./filter.js";

/** @typedef {import("../../types/array.js").IndexPage} IndexPage */
/** @typedef {import("../../types/array.js").IndexRun} IndexRun */

export const RUN_HEADINGS = ["Exit code", "Reason", "Host", "Run time", "Peak memory"];

/** The index's own page has the whole item. */
const ITEM_CHARS_MAX = 200;

export class IndexTable {
  #rows = h("div", { tabindex: -1 }, loading());
  #selection = h("div", { class: "row toolbar selection", hidden: true });
  #pager = h("div", { class: "row pager" });
  /** It survives a change of the page, but not of the filter. @type {Set<number> | "all"} */
  #selected = new Set();
  #render = () => {};
  #live;
  #signal;
  #mayWrite;

  /**
   * @param {import("../../types/objects.js").LiveObject} live
   * @param {boolean} mayWrite whether the user may cancel and rerun
   * @param {AbortSignal} signal
   */
  constructor(live, mayWrite, signal) {
    this.#live = live;
    this.#mayWrite = mayWrite;
    this.#signal = signal;
    const toolbar = h("div", { class: "row toolbar" }, filterControls(signal));
    const props = { class: "card objects", "aria-label": "Indexes" };
    this.element = h("section", props, toolbar, this.#rows, this.#selection, this.#pager);

    let filter = currentFilter();
    followParams(signal, () => {
      const previous = filter;
      filter = currentFilter();
      if (query(filter) === query(previous)) return;
      this.#select(new Set());
      // The links to a state, a reason or a host are far above the table. The map is its own result.
      if (filter.indexes === previous.indexes) this.element.scrollIntoView({ block: "nearest" });
    });
  }

  /**
   * @param {IndexPage} page
   * @param {Record<number, string>} items
   */
  show(page, items) {
    this.#render = () => {
      update(this.#rows, this.#table(page, items));
      update(this.#pager, pager(page));
      this.#showSelection(page);
    };
    this.#render();
  }

  /** @param {Set<number> | "all"} selected */
  #select(selected) {
    this.#selected = selected;
    this.#render();
  }

  /**
   * @param {IndexPage} page
   * @param {Record<number, string>} items
   */
  #table(page, items) {
    if (page.indexes.length === 0) return emptyState("No index matches the filter");
    const rows = page.indexes.map(({ index, state, runs }) => [
      h(
        "div",
        { class: "selectable" },
        this.#mayWrite && this.#checkbox(index, page),
        h("a", { href: linkWith({ index }) }, index),
      ),
      stateBadge(state),
      ...(page.hasItems ? [itemCell(items[index])] : []),
      runs.at(-1)?.run,
      ...runCells(runs.at(-1)),
    ]);
    const headings = ["Index", "State", ...(page.hasItems ? ["Item"] : []), "Run", ...RUN_HEADINGS];
    const keys = page.indexes.map(({ index }) => String(index));
    return table("Indexes", headings, rows, keys);
  }

  /**
   * @param {number} index
   * @param {IndexPage} page
   */
  #checkbox(index, page) {
    const shown = page.indexes.map((listed) => listed.index);
    const selected = new Set(this.#selected === "all" ? shown : this.#selected);
    const toggle = () => {
      if (!selected.delete(index)) selected.add(index);
      this.#select(selected);
    };
    return h("input", {
      type: "checkbox",
      "aria-label": `Select index ${index}`,
      checked: selected.has(index),
      onchange: toggle,
    });
  }

  /** @param {IndexPage} page */
  #showSelection({ matching }) {
    const selected = this.#selected;
    const size = selected === "all" ? matching : selected.size;
    const filter =
      selected === "all"
        ? { ...currentFilter(), matching: "true" }
        : { indexes: [...selected].join() };
    const actions = Object.values(indexActions(filter)).map((action) =>
      button(action.label, () => openAction(action, this.#live, this.#signal)),
    );
    this.#selection.hidden = size === 0;
    update(
      this.#selection,
      h("strong", null, `${count(size, "index", "indexes")} selected`),
      actions,
      selected !== "all" &&
        button(`Select all ${count(matching, "match", "matches")}`, () => this.#select("all")),
      button("Clear", () => this.#select(new Set())),
    );
  }
}

/** @param {string | undefined} item */
function itemCell(item) {
  return h("span", { class: "listed-item" }, text(item?.slice(0, ITEM_CHARS_MAX)));
}

/**
 * The cells under {@link RUN_HEADINGS}.
 * @param {IndexRun | undefined} run
 */
export function runCells(run) {
  if (!run) return RUN_HEADINGS.map(() => "");
  const { exitCode, reason, host, runMilliseconds, peakMemoryBytes } = run;
  return [
    exitCode,
    text(reason),
    text(host),
    runMilliseconds !== null && runTime(runMilliseconds),
    peakMemoryBytes !== null && bytes(peakMemoryBytes),
  ];
}
