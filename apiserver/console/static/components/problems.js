// What needs attention: the list that `stoa why` prints without arguments.

import { poll } from "../api/poll.js";
import { ApiError, get } from "../api.js";
import { h, text, update } from "../dom.js";
import { count } from "../format.js";
import { query } from "../router.js";
import { card, errorState, loading } from "../widgets.js";
import { healthBadge } from "./health.js";
import { explanation } from "./why.js";

/** Further rows are folded, so that the rest of the page stays in view. */
const ROWS_MAX = 8;

/**
 * @param {string} namespace empty for all namespaces
 * @param {AbortSignal} signal
 * @param {string} [resource] the plural of one kind. The card is then hidden while that has no problem
 */
export function problemsCard(namespace, signal, resource = "") {
  const body = h("div", null, loading());
  const element = card("Needs attention", body);
  element.hidden = resource !== "";
  poll(signal, async () => {
    try {
      const list = await get(`/apis/stoa.dev/v1/problems${query({ namespace, resource })}`, signal);
      element.hidden = resource !== "" && list.items.length === 0;
      update(body, problemList(list, namespace));
      return true;
    } catch (error) {
      const isWithheld = error instanceof ApiError && error.code === 403;
      update(body, isWithheld ? note(`Not shown: ${error.message}`) : errorState(error));
      return false;
    }
  });
  return element;
}

/**
 * @param {import("../types/why.js").ProblemList} list
 * @param {string} shownNamespace
 */
function problemList({ items, omitted, progressing, unchecked }, shownNamespace) {
  const rows = items.map((problem) => problemRow(problem, shownNamespace));
  const rest = rows.splice(ROWS_MAX);
  const summary = [
    items.length > 0 ? count(items.length + omitted, "problem") : "No problems found",
    omitted > 0 && `the first ${items.length} are listed`,
    progressing > 0 && `${count(progressing, "task")} starting or stopping`,
    ...unchecked.map((what) => `not checked: ${what}`),
  ];
  const more = h("summary", null, `${rest.length} more`);
  return [
    note(summary.filter(Boolean).join(" · ")),
    rows.length > 0 && h("ul", { class: "problems" }, rows),
    rest.length > 0 && h("details", null, more, h("ul", { class: "problems" }, rest)),
  ];
}

/**
 * One line that unfolds to the explanation.
 * @param {import("../types/why.js").Problem} problem
 * @param {string} shownNamespace
 */
function problemRow({ level, reason, namespace, title, cause, why }, shownNamespace) {
  const line = h(
    "summary",
    null,
    healthBadge(`${level}:${reason}`),
    h("strong", null, text(title ?? why.summary)),
    !shownNamespace && namespace && h("span", { class: "chip" }, text(namespace)),
    h("span", { class: "muted" }, text(cause ?? "")),
  );
  const details = h("details", null, line, h("div", { class: "why" }, explanation(why)));
  return h("li", { key: `${namespace} ${why.summary}` }, details);
}

/** @param {string} words */
function note(words) {
  return h("p", { class: "muted" }, text(words));
}
