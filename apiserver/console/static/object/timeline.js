// What happened to an object, from its events, its conditions and the times in its status.

import { may } from "../cluster/access.js";
import { watchObjects } from "../cluster/watch.js";
import { h, text, update } from "../dom.js";
import { withLocalTimes, withoutEscapes } from "../format.js";
import { card, since } from "../widgets.js";
import { attemptNumber } from "./containers.js";
import { conditionsOf } from "./state.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {{time: string | undefined, title: string, detail?: string, count?: number, tone: import("../widgets.js").Tone}} Entry */

const ENTRIES_MAX = 40;

/**
 * Where an object's events are. Those of cluster-scoped objects are in `default`.
 * @param {ApiObject} object
 */
export function eventSource({ metadata: { namespace = "default", uid } }) {
  return { namespace, selectors: { fieldSelector: `involvedObject.uid=${uid}` } };
}

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function timelineCard(live, signal) {
  const list = h("ol", { class: "timeline" });
  const refusal = h("p", { class: "muted" });
  /** @type {Entry[]} */
  let events = [];
  const render = () => {
    // Events expire after an hour. Until then they say more than the status does.
    const recorded = statusEntries(live).filter(
      ({ title }) => !events.some((event) => event.title === title),
    );
    const at = (/** @type {Entry} */ { time }) => Math.floor(Date.parse(time ?? "") / 1000);
    const [created, ...rest] = recorded;
    const entries = [created ?? [], events, rest]
      .flat()
      .filter(at)
      .sort((a, b) => at(a) - at(b));
    update(list, entries.slice(-ENTRIES_MAX).reverse().map(item));
  };
  const onEvents = (/** @type {any[]} */ all) => {
    const revision = (/** @type {ApiObject} */ event) => Number(event.metadata.resourceVersion);
    events = all.sort((a, b) => revision(a) - revision(b)).map(eventEntry);
    render();
  };
  const { namespace, selectors } = eventSource(live.object);
  if (may("watch", "events", namespace)) {
    watchObjects(`/api/v1/namespaces/${namespace}/events`, selectors, signal, onEvents, (error) =>
      update(refusal, "Without events: ", text(error.message)),
    );
  }
  live.follow(signal, render);
  return card("Timeline", list, refusal);
}

/** @param {Entry} entry */
function item({ time, title, detail, count = 1, tone }) {
  return h(
    "li",
    { class: tone },
    h(
      "div",
      { class: "row" },
      h("strong", null, text(title)),
      count > 1 && h("span", { class: "muted" }, `×${count}`),
      h("span", { class: "muted push" }, since(time), " ago"),
    ),
    detail && h("p", { class: "muted" }, text(withLocalTimes(withoutEscapes(detail)))),
  );
}

/**
 * @param {any} event
 * @returns {Entry}
 */
function eventEntry({ type, reason, message = "", count, lastTimestamp, eventTime, metadata }) {
  return {
    time: lastTimestamp ?? eventTime ?? metadata.creationTimestamp,
    title: reason,
    detail: message,
    count,
    tone: type === "Warning" ? "warn" : "info",
  };
}

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @returns {Entry[]}
 */
function statusEntries({ type, object }) {
  const { metadata, status } = object;
  /** @type {(time: string | undefined, title: string, detail?: string) => Entry} */
  const entry = (time, title, detail) => ({
    time,
    title,
    detail,
    tone: /Fail/.test(title) ? "bad" : "neutral",
  });
  const isTask = type.id === "tasks.stoa.dev" && status;
  const run = isTask && `run ${attemptNumber(status.attempt)}`;
  const steps = isTask
    ? [
        entry(status.boundAt, "Scheduled", `${run} bound to agent ${status.agent}`),
        entry(status.startedAt, "Started", `${run} started`),
        entry(
          status.finishedAt,
          status.state === "Pending" ? "Ended" : status.state,
          status.message,
        ),
      ]
    : conditionsOf(object).map(({ type: name, status: value, message, lastTransitionTime }) =>
        entry(lastTransitionTime, value === "True" ? name : `${name}: ${value}`, message),
      );
  const restarts = (type.id === "pods" ? (status?.containerStatuses ?? []) : []).map(
    (/** @type {any} */ { name, lastState }) =>
      entry(
        lastState?.terminated?.finishedAt,
        "Container exited",
        `${name}: exit code ${lastState?.terminated?.exitCode}`,
      ),
  );
  return [
    entry(metadata.creationTimestamp, `${type.kind} created`),
    ...steps,
    ...restarts,
    entry(metadata.deletionTimestamp, "Deletion due"),
  ];
}
