// One index of an array: its item, its runs, and the log and the files of one of them.

import { openAction } from "../../actions/dialog.js";
import { indexActions } from "../../actions/run.js";
import { may } from "../../cluster/access.js";
import { h, text, update } from "../../dom.js";
import { withoutEscapes } from "../../format.js";
import { restartable } from "../../lifetime.js";
import { currentRoute, linkWith, query } from "../../router.js";
import { button, card, emptyState, loading, table } from "../../widgets.js";
import { fileBrowser } from "../files.js";
import { followIndexes, stateBadge } from "./filter.js";
import { RUN_HEADINGS, runCells } from "./index_table.js";
import { itemReader } from "./items.js";
import { RunLogs } from "./logs.js";

/** @typedef {import("../../types/array.js").IndexRun} IndexRun */
/** @typedef {import("../../types/objects.js").LiveObject} LiveObject */

/** The parameters that belong to one run. */
const OF_RUN = { path: null, offset: null, search: null };

/**
 * @param {LiveObject} live
 * @param {boolean} mayWrite
 * @param {AbortSignal} signal
 */
export function indexDetails(live, mayWrite, signal) {
  const { index = "" } = currentRoute().params;
  const problem = h("div", { class: "notices" });
  const summary = h("div", { class: "stack" }, loading());
  const output = new RunOutput(live, signal);
  const readItems = itemReader(live.path);
  const state = h("div", { class: "contents" });
  const { cancel, rerun } = indexActions({ indexes: index }, "index");
  const all = () =>
    h("a", { href: linkWith({ index: null, run: null, ...OF_RUN }) }, "All indexes");
  const title = h("h2", null, "Index ", text(index));

  /** @type {Parameters<typeof followIndexes>[2]} */
  const show = async (page, pageSignal) => {
    const [listed] = page.indexes;
    if (!listed) return update(summary, emptyState("The array has no such index", all()));
    const item = (await readItems(page, pageSignal))[listed.index];
    const started = listed.runs.filter(({ source }) => source);
    const chosen =
      started.find(({ run }) => String(run) === currentRoute().params.run) ?? started.at(-1);
    const action = ["Running", "Pending"].includes(listed.state) ? cancel : rerun;
    const start = () => openAction(action, live, signal);
    update(
      state,
      stateBadge(listed.state),
      all(),
      mayWrite && button(action.label, start, { class: "push" }),
    );
    update(
      summary,
      item !== undefined &&
        card("Item", h("pre", { class: "index-item", tabindex: 0 }, text(item))),
      card("Runs", listed.runs.length > 0 ? runTable(listed.runs, chosen) : "It has no run."),
    );
    await output.show(chosen, pageSignal);
  };
  followIndexes(live, () => ({ indexes: index, limit: 1 }), show, problem, signal);
  scrollTo(0, 0);
  return [h("div", { class: "row" }, title, state), problem, summary, output.element];
}

/**
 * @param {IndexRun[]} runs
 * @param {IndexRun | undefined} chosen
 */
function runTable(runs, chosen) {
  const rows = runs.map((run) => [
    run.source && run !== chosen
      ? h("a", { href: linkWith({ run: run.run, ...OF_RUN }) }, `Run ${run.run}`)
      : `Run ${run.run}`,
    stateBadge(run.state),
    ...runCells(run),
    text(withoutEscapes(run.message ?? "")),
  ]);
  return table("Runs", ["Run", "State", ...RUN_HEADINGS, "Message"], rows);
}

/** The log and the files of one run. */
class RunOutput {
  element = h("div", { class: "stack run-output" });
  /** @type {{number: number, logs: RunLogs} | null} */
  #shown = null;
  #live;
  #nextRun;

  /**
   * @param {LiveObject} live
   * @param {AbortSignal} signal
   */
  constructor(live, signal) {
    this.#live = live;
    this.#nextRun = restartable(signal);
  }

  /**
   * @param {IndexRun | undefined} run
   * @param {AbortSignal} signal
   */
  async show(run, signal) {
    if (!run) return;
    if (this.#shown?.number !== run.run) this.#open(run);
    await this.#shown?.logs.show([run], signal);
  }

  /** @param {IndexRun} run */
  #open(run) {
    const signal = this.#nextRun();
    const logs = new RunLogs({ name: run.name, hasLabels: false, runs: async () => [run] }, signal);
    this.#shown = { number: run.run, logs };
    this.element.replaceChildren(h("h2", null, `Log of run ${run.run}`), logs.element);

    if (!may("create", "tasks.stoa.dev/exec", this.#live.object.metadata.namespace)) return;
    const selected = { ...run.source?.params, index: run.index, run: run.run - 1 };
    /** @type {import("../files.js").FileUrl} */
    const url = (page, params) =>
      `${run.source?.path}/files/${page}${query({ ...params, ...selected })}`;
    this.element.append(h("h2", null, `Files of run ${run.run}`), fileBrowser({ url }, signal));
  }
}
