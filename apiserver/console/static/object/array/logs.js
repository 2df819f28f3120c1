// The logs of an array's runs: the ends of some on the page, and whole ones in a download.

import { DOWNLOAD_BYTES_MAX } from "../../api/download.js";
import { LogsTooLarge, readRunLogs, withLabel } from "../../api/index_logs.js";
import { get } from "../../api.js";
import { h, text, update } from "../../dom.js";
import { bytes, count, number } from "../../format.js";
import { currentRoute, followParams, query } from "../../router.js";
import { notice } from "../../widgets.js";
import { flag, streamChoice } from "../log_controls.js";
import { downloadButton } from "../log_download.js";
import { LINES_MAX, LogView } from "../log_view.js";
import { currentFilter, filterControls, followIndexes, pageParams, pager } from "./filter.js";

/** @typedef {import("../../types/array.js").IndexRun} IndexRun */
/** @typedef {import("../../types/array.js").IndexPage} IndexPage */

const VIEW_BYTES_MAX = 8 * 2 ** 20;

/** Beyond this, a download would take minutes. */
const DOWNLOAD_INDEXES_MAX = 20_000;

/** The URL of a pilot's logs lists that many indexes at most. */
const DOWNLOAD_PAGE_INDEXES = 500;

/**
 * @param {import("../../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function arrayLogsTab(live, signal) {
  const { name } = live.object.metadata;
  const runs = () => allRuns(live.path, signal);
  const logs = new RunLogs({ name, hasLabels: true, runs }, signal);
  const problem = h("div", { class: "notices" });
  const pages = h("div", { class: "row pager" });
  logs.element.prepend(h("div", { class: "row toolbar" }, filterControls(signal)));
  logs.element.append(pages);
  /** @type {Parameters<typeof followIndexes>[2]} */
  const show = async (page, pageSignal) => {
    await logs.show(startedRuns(page), pageSignal);
    update(pages, h("span", { class: "muted" }, "Indexes"), pager(page));
  };
  followIndexes(live, pageParams, show, problem, signal);
  return h("div", { class: "stack" }, problem, logs.element);
}

/** @param {IndexPage} page */
function startedRuns({ indexes }) {
  return indexes.flatMap(({ runs }) => runs.filter(({ source }) => source));
}

/**
 * Returns the started runs of all indexes that match the filter, or throws.
 * @param {string} path of the Job
 * @param {AbortSignal} signal
 */
async function allRuns(path, signal) {
  const filter = { ...currentFilter(), limit: DOWNLOAD_PAGE_INDEXES };
  /** @type {(offset: number) => Promise<IndexPage>} */
  const read = (offset) => get(`${path}/indexes${query({ ...filter, offset })}`, signal);
  const first = await read(0);
  if (first.matching > DOWNLOAD_INDEXES_MAX) {
    const limit = `A download has the logs of up to ${number(DOWNLOAD_INDEXES_MAX)} indexes.`;
    throw new Error(`${limit} Filter them, or use stoa logs.`);
  }
  const pages = [first];
  while (pages.length * DOWNLOAD_PAGE_INDEXES < first.matching) {
    pages.push(await read(pages.length * DOWNLOAD_PAGE_INDEXES));
  }
  if (pages.some(({ matching }) => matching !== first.matching)) {
    throw new Error("Nothing was saved: other indexes match the filter by now. Try again.");
  }
  const isLost = (/** @type {IndexPage["indexes"][number]} */ { state, runs }) =>
    (state === "Finished" || state === "Failed") && runs.length === 0;
  if (pages.some((page) => page.hasDeletedRows || page.indexes.some(isLost))) {
    throw new Error("Nothing was saved: a part of the array's history has been deleted.");
  }
  return pages.flatMap(startedRuns);
}

/**
 * @typedef {object} RunLogsOptions
 * @property {string} name of the downloaded file
 * @property {boolean} hasLabels whether each line starts with the name of its run
 * @property {() => Promise<IndexRun[]>} runs those of a download
 */

/** Shows the ends of the logs of some runs. It reads a log again only while its run has not ended. */
export class RunLogs {
  /** @type {Map<string, {writer: ReturnType<LogView["writer"]>, text: string, problem: string, isWhole: boolean}>} */
  #shown = new Map();
  #stream = "";
  #missing = h("div");
  #problem = h("div");
  #state = h("div", { class: "pager muted", role: "status" }, "Loading…");
  #view;
  #options;

  /**
   * @param {RunLogsOptions} options
   * @param {AbortSignal} signal
   */
  constructor(options, signal) {
    this.#options = options;
    this.#view = new LogView(signal);
    const controls = h("div", { class: "contents" });
    followParams(signal, ({ wrap }) => {
      update(controls, streamChoice(), flag("Wrap lines", "wrap", true));
      this.#view.element.classList.toggle("wrap", wrap !== "false");
    });
    const download = downloadButton(options.name, () => this.#readWhole(signal), this.#problem);
    const toolbar = h("div", { class: "row toolbar" }, this.#view.search, controls, download);
    const content = [this.#problem, this.#missing, this.#view.element, this.#state];
    this.element = h("div", { class: "card objects" }, toolbar, content);
  }

  /**
   * @param {IndexRun[]} runs which have started
   * @param {AbortSignal} signal
   */
  async show(runs, signal) {
    const { stream = "" } = currentRoute().params;
    const labels = new Set(runs.map(labelOf));
    for (const [label, { writer }] of this.#shown) {
      if (labels.has(label) && stream === this.#stream) continue;
      writer.clear();
      this.#shown.delete(label);
    }
    this.#stream = stream;

    const tailLines = Math.ceil(LINES_MAX / Math.max(runs.length, 1));
    const unread = runs.filter((run) => !this.#shown.get(labelOf(run))?.isWhole);
    const logs = await readRunLogs(unread, { stream, tailLines }, VIEW_BYTES_MAX, signal);
    for (const run of unread) {
      const { parts = [], problem = "" } = logs.get(run) ?? {};
      const output = await new Blob(parts).text();
      signal.throwIfAborted();
      this.#write(run, output, problem);
    }

    const missing = [...this.#shown].filter(([, { problem }]) => problem);
    const reasons = missing.map(([label, { problem }]) => `${label}: ${problem}`);
    update(
      this.#missing,
      reasons.length > 0 && notice("warn", "Incomplete: ", text(some(reasons))),
    );
    const end = `At most the last ${count(tailLines, "line")} of a log are shown.`;
    update(this.#state, runs.length > 0 ? end : "None of these indexes has started.");
  }

  /**
   * @param {IndexRun} run
   * @param {string} output
   * @param {string} problem
   */
  #write(run, output, problem) {
    const label = labelOf(run);
    const source = this.#options.hasLabels ? { label, showsTime: true } : undefined;
    const { writer = this.#view.writer(source), text: before = "" } = this.#shown.get(label) ?? {};
    const continues = output.startsWith(before);
    if (!continues) writer.clear();
    writer.append(continues ? output.slice(before.length) : output);
    if (run.finishedAt) writer.close();
    const isWhole = Boolean(run.finishedAt) && !problem;
    this.#shown.set(label, { writer, text: output, problem, isWhole });
  }

  /** @param {AbortSignal} signal */
  async #readWhole(signal) {
    const { hasLabels } = this.#options;
    const runs = await this.#options.runs();
    const params = { stream: currentRoute().params.stream };
    const file = [];
    let bytesLeft = DOWNLOAD_BYTES_MAX;
    for (let start = 0; start < runs.length; start += DOWNLOAD_PAGE_INDEXES) {
      const batch = runs.slice(start, start + DOWNLOAD_PAGE_INDEXES);
      const logs = await readRunLogs(batch, params, bytesLeft, signal).catch(explainSize);
      for (const run of batch) {
        const { parts = [], problem = "" } = logs.get(run) ?? {};
        if (problem) {
          const hint = "stoa logs prints all that is left.";
          throw new Error(`Nothing was saved. The log of ${labelOf(run)}: ${problem}. ${hint}`);
        }
        bytesLeft -= parts.reduce((sum, part) => sum + part.length, 0);
        file.push(hasLabels ? await withLabel(`[${run.name}]`, parts) : new Blob(parts));
      }
    }
    return file;
  }
}

/**
 * @param {unknown} error
 * @returns {never}
 */
function explainSize(error) {
  if (!(error instanceof LogsTooLarge)) throw error;
  throw new Error(`A download has up to ${bytes(DOWNLOAD_BYTES_MAX)}. Use stoa logs.`);
}

/** @param {IndexRun} run */
function labelOf({ name, run }) {
  return run > 1 ? `${name} (run ${run})` : name;
}

/** @param {string[]} reasons */
function some([first, ...others]) {
  return others.length > 0 ? `${first} (and ${number(others.length)} more)` : first;
}
