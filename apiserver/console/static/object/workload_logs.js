// The logs of a workload's Pods or tasks, merged by time.

import { get, stream, streamText } from "../api.js";
import { findType } from "../cluster/discovery.js";
import { objectPath, pathOf } from "../cluster/paths.js";
import { displacedRuns } from "../cluster/run_history.js";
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
 * A Pod, a task, or the row of one. `path` and `params` address its logs.
 * @typedef {{name: string, uid: string, version?: string, path: string, params?: object}} Member
 */

/**
 * One container's log. `version` changes with its Pod or task.
 * @typedef {{id: string, label: string, version: string | undefined, url: (more?: object) => string}} LogSource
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
  const readDisplaced = async () => (object.kind === "Job" ? displacedRuns(object) : []);
  // A run that is displaced later keeps the lines that are shown.
  const displaced = await readDisplaced();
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
    const limit = Math.max(1, Math.floor(STREAMS_MAX / names.length));
    const show = (/** @type {ViewPage} */ page) => {
      const { members, total } = membersOf(type, page, displaced);
      const followed = members.slice(0, limit);
      const sources = followed.flatMap((member) =>
        names.map((one) => ({
          id: `${member.uid}/${one}`,
          label: labelOf(member.name, one, names),
          version: member.version,
          url: (/** @type {object | undefined} */ more) => logPath(member, one, more),
        })),
      );
      logs.follow(sources);
      const part = followed.length < total ? `The newest ${followed.length} of ` : "";
      const end = `At most the last ${number(LINES_MAX)} lines are shown.`;
      update(state, `${part}${count(total, type.kind)}. ${end}`);
    };
    const path = pathOf(type, namespace) + query({ view: "true", sortBy: "Age", limit, ...only });
    const fail = (/** @type {unknown} */ error) =>
      watchSignal.aborted || update(problem, errorState(error));
    const readOnce = () => get(path, watchSignal).then(show, fail);
    if (follow === "false") readOnce();
    else stream(`${path}&watch=true`, watchSignal, show, readOnce);
  });
  const readAll = async () => {
    const names = chosenNames(currentRoute().params.container);
    const path = pathOf(type, namespace) + query({ view: "true", limit: MEMBERS_MAX, ...only });
    // The history is read last, so that it has a run that is displaced between the two requests.
    const { members, total } = membersOf(type, await get(path, signal), await readDisplaced());
    checkCount(total);
    const logs = members.flatMap((member) =>
      names.flatMap((one) => {
        const label = labelOf(member.name, one, names);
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
 * @param {Member} member
 * @param {string} container
 * @param {object} [more] parameters
 */
function logPath({ path, params }, container, more) {
  const { stream, timestamps } = currentRoute().params;
  return `${path}/log${query({ ...params, container, stream, timestamps, ...more })}`;
}

/**
 * The Pods or tasks of a page, and then the displaced runs, newest first.
 * @param {import("../cluster/discovery.js").ResourceType} type
 * @param {ViewPage} page
 * @param {Member[]} displaced oldest first
 * @returns {{members: Member[], total: number}}
 */
function membersOf(type, { rows, total }, displaced) {
  const stored = rows.map(({ object: { metadata } }) => ({
    name: metadata.name,
    uid: metadata.uid,
    version: metadata.resourceVersion,
    path: objectPath(type, metadata.namespace, metadata.name),
  }));
  const uids = new Set(stored.map(({ uid }) => uid));
  const gone = displaced.filter(({ uid }) => !uids.has(uid)).reverse();
  return { members: [...stored, ...gone], total: total + gone.length };
}

/** @param {number} total of the Pods or tasks in a download */
function checkCount(total) {
  if (total <= MEMBERS_MAX) return;
  const limit = `the limit here is ${MEMBERS_MAX} of these ${number(total)} Pods or tasks`;
  throw new Error(`Nothing was saved, because ${limit}. Use stoa logs.`);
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
