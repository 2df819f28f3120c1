// A live table of objects. The server filters, sorts and pages it, as the URL's parameters say.

import { get, stream } from "../api.js";
import { may } from "../cluster/access.js";
import { pathOf } from "../cluster/paths.js";
import { h, text, update } from "../dom.js";
import { number } from "../format.js";
import { restartable, throttled } from "../lifetime.js";
import {
  currentRoute,
  followParams,
  link,
  linkWith,
  navigateWith,
  query,
  replaceParams,
} from "../router.js";
import { pluralTitle } from "../shell/navigation.js";
import { button, checkbox, emptyState, errorState, loading, notice, select } from "../widgets.js";
import { objectRows } from "./object_rows.js";
import { RowSelection } from "./row_selection.js";

/** @typedef {import("../types/views.js").ViewPage} ViewPage */

/**
 * @typedef {object} TableOptions
 * @property {import("../cluster/discovery.js").ResourceType} type
 * @property {string} namespace empty for all
 * @property {{labelSelector?: string, fieldSelector?: string, owner?: string}} [only] applies in
 *   addition to the user's filters
 */

const PAGE_ROWS = 50;
const TYPING_INTERVAL_MS = 250;
const NO_FILTERS = { search: null, labelSelector: null, fieldSelector: null, page: null };
const TASK_STATES =
  "Pending Staging Starting Running Killing Finished Failed Killed Error Lost Unreachable".split(
    " ",
  );

/**
 * @param {TableOptions} options
 * @param {AbortSignal} signal
 */
export function objectTable(options, signal) {
  const { type, namespace, only = {} } = options;
  const nextWatch = restartable(signal);
  const filters = h("div", { class: "row filters" });
  const warning = h("div");
  const content = h("div", { tabindex: -1 }, loading());
  let showAgain = () => {};
  const selection = new RowSelection(type, signal, () => showAgain());
  const watch = () => {
    const { params } = currentRoute();
    const { sortBy = type.kind === "Event" ? "Last Seen" : "", order = "" } = params;
    const both = (/** @type {"labelSelector" | "fieldSelector"} */ name) =>
      [only[name], params[name]].filter(Boolean).join(",");
    const view = query({
      view: "true",
      sortBy,
      order,
      search: params.search,
      owner: only.owner,
      labelSelector: both("labelSelector"),
      fieldSelector: both("fieldSelector"),
      offset: (Math.max(Number.parseInt(params.page ?? "", 10) || 1, 1) - 1) * PAGE_ROWS,
      limit: PAGE_ROWS,
    });
    const rowOptions = {
      type,
      sortBy,
      order,
      showsNamespace: type.namespaced && !namespace,
      isWide: params.wide === "true",
      selection,
    };
    const show = (/** @type {ViewPage} */ page) => {
      showAgain = () => show(page);
      selection.setRows(
        page.rows.map(({ object }) => object.metadata),
        page.total,
      );
      if (page.rows.length === 0) return update(content, noRows(options, page.total));
      const table = h("table", { "aria-label": pluralTitle(type) }, objectRows(page, rowOptions));
      update(content, h("div", { class: "table-scroll", key: "rows" }, table), pager(page));
    };
    update(filters, otherFilters(type, params));
    update(warning);
    const [path, watchSignal] = [pathOf(type, namespace) + view, nextWatch()];
    const fail = (/** @type {unknown} */ error) => {
      if (watchSignal.aborted) return;
      selection.setRows([], 0);
      update(content, errorState(error));
    };
    // A user may be allowed to list objects, but not to watch them.
    const readOnce = (/** @type {import("../api.js").ApiError} */ refusal) =>
      get(path, watchSignal).then((page) => {
        show(page);
        update(warning, notice("warn", "This list is not live: ", text(refusal.message)));
      }, fail);
    stream(`${path}&watch=true`, watchSignal, show, readOnce);
  };

  const toolbar = h("div", { class: "row toolbar" }, searchFields(watch, signal), filters);
  return h("div", { class: "card objects" }, toolbar, warning, content, selection.element);
}

/**
 * @param {() => void} watch called now, and when a parameter changes
 * @param {AbortSignal} signal
 */
function searchFields(watch, signal) {
  const watchSoon = throttled(TYPING_INTERVAL_MS, signal, watch);
  const search = h("input", { type: "search", placeholder: "Search", "aria-label": "Search" });
  search.addEventListener("input", () => {
    replaceParams({ search: search.value, page: null });
    watchSoon();
  });
  // Half a selector is not valid, so this one applies on Enter.
  const labels = h("input", {
    type: "search",
    placeholder: "Label=value",
    "aria-label": "Label selector",
    spellcheck: "false",
  });
  for (const event of ["change", "search"]) {
    labels.addEventListener(
      event,
      () => navigateWith({ labelSelector: labels.value.trim(), page: null }),
      { signal },
    );
  }
  followParams(signal, (params) => {
    search.value = params.search ?? "";
    labels.value = params.labelSelector ?? "";
    watch();
  });
  return [search, labels];
}

/**
 * @param {TableOptions["type"]} type
 * @param {Record<string, string>} params
 */
function otherFilters(type, { fieldSelector = "", wide }) {
  const choose = (/** @type {string} */ chosen) =>
    navigateWith({ fieldSelector: chosen, page: null });
  const states = [["", "Any"], ...TASK_STATES.map((state) => [`status.state=${state}`, state])];
  const isState = type.id === "tasks.stoa.dev" && states.some(([value]) => value === fieldSelector);
  const remove = { "aria-label": `Remove the filter ${fieldSelector}` };
  return [
    isState
      ? select("State", states, fieldSelector, choose)
      : fieldSelector && button(`${fieldSelector} ×`, () => choose(""), remove),
    checkbox("More columns", wide === "true", (isWide) =>
      navigateWith({ wide: isWide ? "true" : null }),
    ),
  ];
}

/** @param {ViewPage} page */
function pager({ offset, rows, total }) {
  const current = offset / PAGE_ROWS + 1;
  // Unlike `disabled`, `aria-disabled` lets the button keep the focus on the last page.
  const step = (/** @type {string} */ label, /** @type {number} */ page) => {
    const exists = page > 0 && (page - 1) * PAGE_ROWS < total;
    return button(label, () => exists && navigateWith({ page }), {
      "aria-disabled": !exists && "true",
    });
  };
  return h(
    "div",
    { class: "row pager" },
    h(
      "span",
      { class: "muted" },
      `${number(offset + 1)}–${number(offset + rows.length)} of ${number(total)}`,
    ),
    total > PAGE_ROWS &&
      h("div", { class: "row push" }, step("Previous", current - 1), step("Next", current + 1)),
  );
}

/**
 * @param {TableOptions} options
 * @param {number} total
 */
function noRows({ type, namespace, only }, total) {
  const { search, labelSelector, fieldSelector } = currentRoute().params;
  const title = `No ${pluralTitle(type)}`;
  if (total > 0) {
    return emptyState(
      "This page is past the end",
      h("a", { href: linkWith({ page: null }) }, "Go to the first page"),
    );
  }
  if (search || labelSelector || fieldSelector) {
    return emptyState(
      `${title} match`,
      h("a", { href: linkWith(NO_FILTERS) }, "Clear the filters"),
    );
  }
  if (type.kind === "Event") return emptyState(title, "Events are kept for an hour.");
  if (type.kind === "Offer") return emptyState(title, "Only external frameworks receive offers.");
  if (only) return emptyState(title, "They appear here as soon as they exist.");
  const where =
    type.namespaced && namespace ? ["The namespace ", text(namespace), " has none. "] : [];
  if (!may("create", type.id, type.namespaced ? namespace : "")) return emptyState(title, where);
  return emptyState(
    title,
    where,
    h("a", { href: link(["apply"], { namespace }) }, "Apply a manifest"),
    " to create one.",
  );
}
