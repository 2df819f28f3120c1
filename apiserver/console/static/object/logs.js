// The log of a task or a Pod.

import { streamText } from "../api.js";
import { h, update } from "../dom.js";
import { number } from "../format.js";
import { restartable } from "../lifetime.js";
import { currentRoute, followParams, navigateWith, query } from "../router.js";
import { checkbox, errorState, select } from "../widgets.js";
import { LINES_MAX, logView } from "./log_view.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/** How many of a task's latest attempts can be chosen. */
const ATTEMPTS_MAX = 20;

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function logsTab(live, signal) {
  const nextStream = restartable(signal);
  const view = logView(signal);
  const toolbar = h("div", { class: "row toolbar" });
  const problem = h("div");
  const state = h("div", { class: "pager muted", role: "status" });
  let shown = "";
  const refresh = async () => {
    if (live.isDeleted) return update(state, "It has been deleted.");
    const { params } = currentRoute();
    const containers = containersOf(live.object);
    const chosen = containers.find(({ name }) => name === params.container);
    const container = chosen ?? defaultContainer(live.object, containers);
    update(toolbar, controls(live.object, containers, { ...params, container: container?.name }));
    view.element.classList.toggle("wrap", params.wrap !== "false");
    const isFollowed = params.follow !== "false";
    const { stream, attempt, previous, timestamps } = params;
    const path = `${live.path}/log${query({
      container: container?.name,
      stream,
      attempt,
      previous,
      timestamps,
      follow: isFollowed ? "true" : null,
      tailLines: LINES_MAX,
    })}`;
    // Each run of a task, and each start of a container, has a log of its own.
    const run = attempt ?? runOf(live.object, container);
    if (shown === path + run) return;
    shown = path + run;
    const streamSignal = nextStream();
    view.clear();
    update(problem);
    if (run === null)
      return update(state, "Waiting for it to start. The summary says why it has not.");
    update(state, isFollowed ? "Following…" : "Loading…");
    const onError = (/** @type {unknown} */ error) => update(problem, errorState(error));
    await streamText(path, streamSignal, view.append, onError, { onOpen: view.clear });
    const end = `End of the log. At most the last ${number(LINES_MAX)} lines are shown.`;
    if (!streamSignal.aborted)
      update(state, problem.hasChildNodes() ? "The log cannot be read." : end);
  };
  followParams(signal, refresh);
  live.follow(signal, refresh);
  return h("div", { class: "card objects" }, toolbar, problem, view.element, state);
}

/**
 * The containers, each with its status.
 * @param {ApiObject} object
 * @returns {any[]}
 */
function containersOf({ spec, status = {} }) {
  const { containers, containerStatuses, initContainerStatuses, ephemeralContainerStatuses } =
    status;
  const statuses = [
    containers,
    containerStatuses,
    initContainerStatuses,
    ephemeralContainerStatuses,
  ].flat();
  const all = [spec.containers, spec.initContainers, spec.ephemeralContainers].flatMap(
    (some) => some ?? [],
  );
  return all.map(({ name }) => statuses.find((one) => one?.name === name) ?? { name });
}

/**
 * The init container for which the others wait, or else the one that kubectl would choose.
 * @param {ApiObject} object
 * @param {any[]} containers
 */
function defaultContainer(object, containers) {
  const named = object.metadata.annotations?.["kubectl.kubernetes.io/default-container"];
  const main = containers.find(({ name }) => name === named) ?? containers[0];
  if (runOf(object, main) !== null) return main;
  return containers.findLast((one) => isInit(object, one) && runOf(object, one) !== null) ?? main;
}

/** @type {(object: ApiObject, container: {name: string}) => boolean} */
function isInit({ spec }, { name }) {
  return spec.initContainers?.some((/** @type {any} */ one) => one.name === name) ?? false;
}

/**
 * Identifies the run whose log is the latest; null before there is one.
 * @param {ApiObject} object
 * @param {any} container
 */
function runOf({ status = {} }, container) {
  if (status.state === "Pending") return null;
  const { running, terminated } = container?.state ?? {};
  if (running || terminated || container?.lastState?.terminated)
    return `${status.attempt}/${container.restartCount}`;
  return status.finishedAt || (!container && status.startedAt) ? `${status.attempt}` : null;
}

/**
 * @param {ApiObject} object
 * @param {any[]} containers
 * @param {Record<string, string>} params
 */
function controls(object, containers, params) {
  /** @type {(label: string, name: string, options: string[][]) => HTMLElement} */
  const choice = (label, name, options) =>
    select(label, options, params[name] ?? options[0]?.[0] ?? "", (value) =>
      navigateWith({ [name]: value }),
    );
  /** @type {(label: string, name: string, usual: boolean) => HTMLElement} */
  const flag = (label, name, usual) =>
    checkbox(label, (params[name] ?? String(usual)) === "true", (isOn) =>
      navigateWith({ [name]: isOn === usual ? null : String(isOn) }),
    );
  const latest = object.status?.attempt ?? 0;
  const earlier = Array.from({ length: Math.min(latest, ATTEMPTS_MAX) }, (_, back) => [
    String(latest - 1 - back),
  ]);
  return [
    containers.length > 1 &&
      choice(
        "Container",
        "container",
        containers.map((one) => [one.name, isInit(object, one) ? `${one.name} (init)` : one.name]),
      ),
    choice("Stream", "stream", [["", "All"], ["Stdout"], ["Stderr"]]),
    latest > 0 && choice("Attempt", "attempt", [["", "Latest"], ...earlier]),
    containers.some(({ restartCount }) => restartCount > 0) &&
      flag("Before the last restart", "previous", false),
    flag("Follow", "follow", true),
    flag("Timestamps", "timestamps", false),
    flag("Wrap lines", "wrap", true),
  ];
}
