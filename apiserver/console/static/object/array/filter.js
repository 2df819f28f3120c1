// The filter and the page of an array's indexes. They are in the URL, and the server applies them.

import { poll } from "../../api/poll.js";
import { get } from "../../api.js";
import { h, text, update } from "../../dom.js";
import { number } from "../../format.js";
import { restartable } from "../../lifetime.js";
import { currentRoute, followParams, linkWith, navigateWith, query } from "../../router.js";
import { button, errorState, select } from "../../widgets.js";

/** @typedef {import("../../types/array.js").IndexPage} IndexPage */
/** @typedef {import("../../types/array.js").IndexState} IndexState */
/** @typedef {import("../../router.js").Params} Params */

export const PAGE_INDEXES = 50;

/** The class that colours each state. @type {Record<IndexState, string>} */
export const STATE_CLASSES = {
  Finished: "ok",
  Failed: "bad",
  Killed: "warn",
  Running: "info",
  Pending: "neutral",
  Stopped: "neutral stopped",
};

export function currentFilter() {
  const { indexes, state, reason, host } = currentRoute().params;
  return { indexes, state, reason, host };
}

/** @param {Params} changes of the filter */
export function filterLink(changes) {
  return linkWith({ ...changes, page: null });
}

/** @param {string} state of an index or a run */
export function stateBadge(state, label = state) {
  const style = STATE_CLASSES[/** @type {IndexState} */ (state)] ?? "warn";
  return h("span", { class: `badge ${style}` }, label);
}

/**
 * Keeps showing the page of indexes that the URL selects.
 * @param {import("../../types/objects.js").LiveObject} live
 * @param {() => Params} paramsOf the parameters of the request
 * @param {(page: IndexPage, signal: AbortSignal) => unknown} show `signal` aborts when they change
 * @param {HTMLElement} problem shows a failure
 * @param {AbortSignal} signal
 */
export function followIndexes(live, paramsOf, show, problem, signal) {
  const nextPoll = restartable(signal);
  let shown = "";
  let refresh = () => {};
  followParams(signal, () => {
    const path = `${live.path}/indexes${query(paramsOf())}`;
    // Other parameters, such as the stream of a log, change what `show` reads.
    if (path === shown) return refresh();
    shown = path;
    const pollSignal = nextPoll();
    refresh = poll(pollSignal, async () => {
      try {
        await show(await get(path, pollSignal), pollSignal);
        update(problem);
        return true;
      } catch (error) {
        if (!pollSignal.aborted) update(problem, errorState(error));
        return false;
      }
    });
    live.follow(pollSignal, refresh);
  });
}

/** The parameters of the request for the URL's filter and page. */
export function pageParams() {
  const page = Math.max(Number.parseInt(currentRoute().params.page ?? "", 10) || 1, 1);
  return { ...currentFilter(), offset: (page - 1) * PAGE_INDEXES, limit: PAGE_INDEXES };
}

/** @param {AbortSignal} signal */
export function filterControls(signal) {
  const input = h("input", {
    type: "search",
    placeholder: "Indexes, such as 1,5-9",
    "aria-label": "Indexes",
    onchange: () => navigateWith({ indexes: input.value.replaceAll(" ", ""), page: null }),
  });
  const others = h("div", { class: "contents" });
  followParams(signal, ({ indexes = "", state = "", reason, host }) => {
    input.value = indexes;
    const options = [["", "All"], ...Object.keys(STATE_CLASSES).map((name) => [name])];
    const choose = (/** @type {string} */ chosen) =>
      navigateWith({ state: chosen, reason: null, host: null, page: null });
    const all = filterLink({ indexes: null, state: null, reason: null, host: null });
    update(
      others,
      select("State", options, state, choose),
      reason && h("span", { class: "chip" }, text(reason)),
      host && h("span", { class: "chip" }, "on ", text(host)),
      (indexes || state || reason || host) && h("a", { href: all }, "Clear the filter"),
    );
  });
  return [input, others];
}

/** @param {IndexPage} page */
export function pager({ offset, indexes, matching }) {
  const page = offset / PAGE_INDEXES + 1;
  const end = offset + indexes.length;
  /** @type {(label: string, to: number, exists: boolean) => HTMLElement} */
  const step = (label, to, exists) =>
    button(label, () => exists && navigateWith({ page: to > 1 ? to : null }), {
      "aria-disabled": !exists && "true",
    });
  const range = `${number(Math.min(offset + 1, end))}–${number(end)} of ${number(matching)}`;
  return [
    h("span", { class: "muted", role: "status" }, range),
    matching > PAGE_INDEXES &&
      h(
        "div",
        { class: "row push" },
        step("Previous", page - 1, offset > 0),
        step("Next", page + 1, end < matching),
      ),
  ];
}
