// The logs of a workload's Pods or tasks, merged by time.

import { get, stream, streamText } from "../api.js";
import { findType } from "../cluster/discovery.js";
import { objectPath, pathOf } from "../cluster/paths.js";
import { h, text, update } from "../dom.js";
import { count, number } from "../format.js";
import { restartable } from "../lifetime.js";
import { currentRoute, followParams, query } from "../router.js";
import { errorState, notice } from "../widgets.js";
import { choice, displayFlags, streamChoice } from "./log_controls.js";
import { downloadButton, readLogs } from "./log_download.js";
import { LINES_MAX, LogView } from "./log_view.js";

/** @typedef {import("../types/views.js").ViewPage} ViewPage */

/**
 * One container's log. `version` changes with its Pod or task.
 * @typedef {{id: string, label: string, version: string, url: (more?: object) => string}} LogSource
 */

/** Each log is a stream through the server to an agent. */
const STREAMS_MAX = 24;

/** The most rows that a view returns. */
const MEMBERS_MAX = 500;

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {[string, import("../components/object_table.js").TableOptions["only"]]} members their type
 *   and their filter
 * @param {AbortSignal} signal
 */
export async function workloadLogsTab({ object }, [typeName, only], signal) {
  const type = await findType(typeName);
  if (!type) throw new Error(`The server has no type ${typeName}`);
  const { name, namespace } = object.metadata;
  const { containers = [], initContainers = [] } = object.spec.template?.spec ?? {};
  /** @type {(list: {name: string}[]) => string[]} */
  const namesOf = (list) => list.map((one) => one.name);
  const [view, nextWatch] = [new LogView(signal), restartable(signal)];
  const [controls, problem, skipped] = [h("div", { class: "contents" }), h("div"), h("div")];
  const state = h("div", { class: "pager muted", role: "status" }, "Loading…");
  /** @type {(container: string | undefined) => string[]} */
  const chosenNames = (container) =>
    container ? [container] : containers.length > 0 ? namesOf(containers) : [""];
  /** @type {(member: string, container: string, params?: object) => string} */
  const logPath = (member, container, params) => {
    const { stream, timestamps } = currentRoute().params;
    return `${objectPath(type, namespace, member)}/log${query({ container, stream, timestamps, ...params })}`;
  };
  let shown = "";
  followParams(signal, ({ container, stream: output, timestamps, follow, wrap, tab }) => {
    const options = namesOf([...containers, ...initContainers]).map((one) => [one]);
    const picker =
      options.length > 1 && choice("Container", "container", [["", "All"], ...options]);
    update(controls, picker, streamChoice(), displayFlags());
    view.element.classList.toggle("wrap", wrap !== "false");
    const wanted = JSON.stringify([container, output, timestamps, follow]);
    if (wanted === shown || tab !== "logs") return;
    shown = wanted;
    view.clear();
    const watchSignal = nextWatch();
    const names = chosenNames(container);
    const logs = new MergedLogs(view, skipped, watchSignal);
    const show = (/** @type {ViewPage} */ { rows, total }) => {
      const sources = rows.flatMap(({ object: { metadata } }) =>
        names.map((one) => ({
          id: `${metadata.uid}/${one}`,
          label: labelOf(metadata.name, one, names),
          version: metadata.resourceVersion,
          url: (/** @type {object | undefined} */ more) => logPath(metadata.name, one, more),
        })),
      );
      logs.follow(sources);
      const part = rows.length < total ? `The newest ${rows.length} of ` : "";
      const end = `At most the last ${number(LINES_MAX)} lines are shown.`;
      update(state, `${part}${count(total, type.kind)}. ${end}`);
    };
    const limit = Math.max(1, Math.floor(STREAMS_MAX / names.length));
    const path = pathOf(type, namespace) + query({ view: "true", sortBy: "Age", limit, ...only });
    const fail = (/** @type {unknown} */ error) =>
      watchSignal.aborted || update(problem, errorState(error));
    const readOnce = () => get(path, watchSignal).then(show, fail);
    if (follow === "false") readOnce();
    else stream(`${path}&watch=true`, watchSignal, show, readOnce);
  });
  const readAll = async () => {
    const names = chosenNames(currentRoute().params.container);
    const members = await listMembers(pathOf(type, namespace), only, signal);
    const logs = members.flatMap((member) =>
      names.flatMap((one) => {
        const label = labelOf(member, one, names);
        const previous = logPath(member, one, { previous: "true" });
        return [
          { label: `${label} (previous)`, path: previous, isOptional: true },
          { label, path: logPath(member, one), isOptional: false },
        ];
      }),
    );
    return readLogs(logs, signal);
  };
  const download = downloadButton(name, readAll, problem);
  const toolbar = h("div", { class: "row toolbar" }, view.search, controls, download);
  return h("div", { class: "card objects" }, toolbar, problem, skipped, view.element, state);
}

/** @type {(member: string, container: string, containers: string[]) => string} */
const labelOf = (member, container, containers) =>
  containers.length > 1 ? `${member}/${container}` : member;

/**
 * The names of all Pods or tasks of a workload, including those whose logs are not followed.
 * @param {string} path of their collection
 * @param {import("../components/object_table.js").TableOptions["only"]} only
 * @param {AbortSignal} signal
 */
async function listMembers(path, only, signal) {
  /** @type {ViewPage} */
  const { rows, total } = await get(
    path + query({ view: "true", limit: MEMBERS_MAX, ...only }),
    signal,
  );
  if (rows.length < total) {
    const limit = `the limit here is ${MEMBERS_MAX} of these ${number(total)} Pods or tasks`;
    throw new Error(`Nothing was saved, because ${limit}. Use stoa logs.`);
  }
  return rows.map((row) => row.object.metadata.name);
}

/** Keeps one stream open for each source. */
class MergedLogs {
  /** @type {Map<string, {source: LogSource, stop: AbortController, resume: () => void, error: string}>} */
  #streams = new Map();
  #view;
  #errors;
  #signal;

  /**
   * @param {LogView} view
   * @param {HTMLElement} errors shows the logs that cannot be read
   * @param {AbortSignal} signal
   */
  constructor(view, errors, signal) {
    this.#view = view;
    this.#errors = errors;
    this.#signal = signal;
  }

  /** @param {LogSource[]} sources the lines of one that is gone stay */
  follow(sources) {
    for (const [id, { stop }] of this.#streams) {
      if (sources.some((source) => source.id === id)) continue;
      stop.abort();
      this.#streams.delete(id);
    }
    for (const source of sources) {
      const known = this.#streams.get(source.id);
      if (known) Object.assign(known, { source }).resume();
      else this.#read(source, Math.ceil(LINES_MAX / sources.length));
    }
    this.#showErrors();
  }

  /**
   * @param {LogSource} source
   * @param {number} tailLines
   */
  async #read(source, tailLines) {
    const entry = { source, stop: new AbortController(), resume() {}, error: "" };
    this.#streams.set(source.id, entry);
    const signal = AbortSignal.any([this.#signal, entry.stop.signal]);
    const { timestamps, follow = "true" } = currentRoute().params;
    const writer = this.#view.writer({ label: source.label, showsTime: timestamps === "true" });
    const report = (/** @type {{message: string}} */ { message }) => {
      entry.error = message;
      this.#showErrors();
    };
    const onOpen = () => {
      writer.rewind();
      report({ message: "" });
    };
    while (!signal.aborted) {
      const { version, url } = entry.source;
      const path = url({ timestamps: "true", follow, tailLines });
      await streamText(path, signal, writer.append, report, { onOpen });
      if (!this.#signal.aborted) writer.close();
      // A log ends with its container. The next one starts only with a change of the object.
      while (entry.source.version === version && !signal.aborted) {
        await new Promise((resolve) => Object.assign(entry, { resume: resolve }));
      }
    }
  }

  #showErrors() {
    const failed = [...this.#streams.values()].filter(({ error }) => error);
    const others = failed.length > 1 && ` (and ${number(failed.length - 1)} more)`;
    const reason = failed[0] && text(`${failed[0].source.label}: ${failed[0].error}`);
    update(this.#errors, reason && notice("warn", "No log of ", reason, others));
  }
}
