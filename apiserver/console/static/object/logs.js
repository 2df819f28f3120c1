// The log of a task or a Pod.

import { streamText } from "../api.js";
import { h, update } from "../dom.js";
import { number } from "../format.js";
import { restartable } from "../lifetime.js";
import { currentRoute, followParams, query } from "../router.js";
import { errorState } from "../widgets.js";
import { attemptOptions, containersOf, defaultContainer, isInit, runOf } from "./containers.js";
import { choice, displayFlags, flag, streamChoice } from "./log_controls.js";
import { downloadButton, readLog } from "./log_download.js";
import { LINES_MAX, LogView } from "./log_view.js";

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function logsTab(live, signal) {
  const nextStream = restartable(signal);
  const view = new LogView(signal);
  const writer = view.writer();
  const options = h("div", { class: "contents" });
  const problem = h("div");
  const state = h("div", { class: "pager muted", role: "status" });
  let [shown, wholeLog] = ["", ""];
  const refresh = async () => {
    if (live.isDeleted) return update(state, "It has been deleted.");
    const { params } = currentRoute();
    const containers = containersOf(live.object);
    const chosen = containers.find(({ name }) => name === params.container);
    const container = chosen ?? defaultContainer(live.object, containers);
    update(options, controls(live.object, containers, container));
    view.element.classList.toggle("wrap", params.wrap !== "false");
    const isFollowed = params.follow !== "false";
    const { stream, attempt, timestamps } = params;
    // The parameter stays in the URL when the user chooses a container that has not restarted.
    const previous = container?.restartCount > 0 ? params.previous : null;
    const selected = { container: container?.name, stream, attempt, previous, timestamps };
    const end = { follow: isFollowed ? "true" : null, tailLines: LINES_MAX };
    const path = `${live.path}/log${query({ ...selected, ...end })}`;
    wholeLog = `${live.path}/log${query(selected)}`;
    // Each run of a task, and each start of a container, has a log of its own.
    const run = attempt ?? runOf(live.object, container);
    if (shown === path + run) return;
    shown = path + run;
    const streamSignal = nextStream();
    writer.clear();
    update(problem);
    if (run === null)
      return update(state, "Waiting for it to start. The summary says why it has not.");
    update(state, isFollowed ? "Following…" : "Loading…");
    const onError = (/** @type {unknown} */ error) => update(problem, errorState(error));
    await streamText(path, streamSignal, writer.append, onError, { onOpen: writer.clear });
    const ended = `End of the log. At most the last ${number(LINES_MAX)} lines are shown.`;
    if (!streamSignal.aborted)
      update(state, problem.hasChildNodes() ? "The log cannot be read." : ended);
  };
  followParams(signal, refresh);
  live.follow(signal, refresh);
  const { name } = live.object.metadata;
  const download = downloadButton(name, async () => [await readLog(wholeLog, signal)], problem);
  const toolbar = h("div", { class: "row toolbar" }, view.search, options, download);
  return h("div", { class: "card objects" }, toolbar, problem, view.element, state);
}

/**
 * @param {import("../types/objects.js").ApiObject} object
 * @param {any[]} containers
 * @param {any} selected the container
 */
function controls(object, containers, selected) {
  const names = containers.map((one) => [
    one.name,
    isInit(object, one) ? `${one.name} (init)` : one.name,
  ]);
  const attempts = attemptOptions(object);
  return [
    names.length > 1 && choice("Container", "container", names, selected?.name),
    streamChoice(),
    attempts.length > 1 && choice("Attempt", "attempt", attempts),
    selected?.restartCount > 0 && flag("Before the last restart", "previous", false),
    ...displayFlags(),
  ];
}
