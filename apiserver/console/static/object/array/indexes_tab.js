// The first tab of an array: its progress, its statistics and its indexes, or else one index.

import { isPermitted } from "../../cluster/access.js";
import { h, update } from "../../dom.js";
import { restartable } from "../../lifetime.js";
import { followParams } from "../../router.js";
import { card, loading } from "../../widgets.js";
import { followIndexes, pageParams } from "./filter.js";
import { indexDetails } from "./index_details.js";
import { IndexTable } from "./index_table.js";
import { itemReader } from "./items.js";
import { progress } from "./progress.js";
import { statisticsCards } from "./statistics.js";

/** @typedef {import("../../types/objects.js").LiveObject} LiveObject */

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function indexesTab(live, signal) {
  const mayWrite = isPermitted(live, { verb: "patch" });
  const element = h("div", { class: "stack" });
  const nextView = restartable(signal);
  /** @type {string | null} */
  let shown = null;
  followParams(signal, ({ index = "" }) => {
    if (index === shown) return;
    shown = index;
    const build = index ? indexDetails : allIndexes;
    element.replaceChildren(...build(live, mayWrite, nextView()));
  });
  return element;
}

/**
 * @param {LiveObject} live
 * @param {boolean} mayWrite
 * @param {AbortSignal} signal
 */
function allIndexes(live, mayWrite, signal) {
  const problem = h("div", { class: "notices" });
  const overview = h("div", { class: "stack array-progress" }, loading());
  const indexes = new IndexTable(live, mayWrite, signal);
  const readItems = itemReader(live.path);
  /** @type {Parameters<typeof followIndexes>[2]} */
  const show = async (page, pageSignal) => {
    update(overview, progress(page));
    indexes.show(page, await readItems(page, pageSignal));
  };
  followIndexes(live, pageParams, show, problem, signal);
  return [problem, card("Progress", overview), ...statisticsCards(live, signal), indexes.element];
}
