// The page of one object: its heading, its actions and its tabs.

import { actionBar } from "../actions/action_bar.js";
import { ApiError } from "../api.js";
import { shortName } from "../cluster/discovery.js";
import { watchObject } from "../cluster/watch.js";
import { followHealth } from "../components/health.js";
import { h, text, update } from "../dom.js";
import { restartable } from "../lifetime.js";
import { stateBadges } from "../object/state.js";
import { tabsOf } from "../object/tabs.js";
import { followParams, listLink, objectLink } from "../router.js";
import { qualifiedTitle } from "../shell/navigation.js";
import { emptyState, errorState, loading, notice } from "../widgets.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

/**
 * `scope` is the namespace in which the tasks of an agent or a pool are listed; empty for all.
 * @param {{type: LiveObject["type"], namespace: string, name: string, scope: string}} options
 * @param {AbortSignal} signal
 */
export function objectPage({ type, namespace, name, scope }, signal) {
  const nextObject = restartable(signal);
  const states = h("div", { class: "row" });
  const actions = h("div", { class: "push" });
  const notices = h("div", { class: "stack notices" });
  const body = h("div", { class: "stack" }, loading());
  let isFound = false;

  const onObject = (/** @type {LiveObject} */ live) => {
    isFound = true;
    const objectSignal = nextObject();
    /** @type {string | null | undefined} */
    let health;
    const showState = () =>
      update(
        states,
        !live.isDeleted && health !== undefined && stateBadges(type, live.object, health),
      );
    followHealth(live, objectSignal, (latest) => {
      health = latest;
      showState();
    });
    live.follow(objectSignal, () => {
      showState();
      const deleted = `This ${type.kind} has been deleted. The page shows its last known state.`;
      update(notices, live.isDeleted && notice("warn", deleted));
    });
    actions.replaceChildren(actionBar(live, objectSignal));
    body.replaceChildren(...tabbed(live, scope, objectSignal));
  };
  const onError = (/** @type {unknown} */ error) => {
    if (!(error instanceof ApiError)) return;
    if (isFound)
      return update(notices, notice("warn", "This page is not live: ", text(error.message)));
    const missing = emptyState(
      error.message,
      "It may have been deleted. If it is created, it appears here.",
    );
    update(body, error.code === 404 ? h("div", { class: "card" }, missing) : errorState(error));
  };
  watchObject({ type, namespace, name }, signal, onObject, onError);

  const trail = h(
    "nav",
    { class: "trail", "aria-label": "Breadcrumb" },
    h("a", { href: listLink(shortName(type)) }, qualifiedTitle(type)),
    namespace && h("a", { href: listLink(shortName(type), { namespace }) }, text(namespace)),
  );
  const heading = h("div", { class: "row heading" }, h("h1", null, text(name)), states, actions);
  return h("div", { class: "stack" }, h("div", null, trail, heading), notices, body);
}

/**
 * @param {LiveObject} live
 * @param {string} scope
 * @param {AbortSignal} signal
 */
function tabbed(live, scope, signal) {
  const { namespace, name } = live.object.metadata;
  const tabs = tabsOf(live, scope);
  const bar = h("nav", { class: "tabs", "aria-label": "Sections" });
  const panel = h("div", { class: "stack" });
  const nextTab = restartable(signal);
  let shown = "";
  followParams(signal, async ({ tab: wanted }) => {
    const current = tabs.find(({ id }) => id === wanted) ?? tabs.find(({ isOffered }) => isOffered);
    if (!current || current.id === shown) return;
    shown = current.id;
    update(
      bar,
      tabs.map(({ id, title, isOffered }, at) => {
        // A shared URL may name a tab that is not offered. It then shows the server's reason.
        if (!isOffered && id !== shown) return null;
        const href = objectLink(shortName(live.type), namespace, name, { tab: at > 0 ? id : null });
        return h("a", { href, "aria-current": id === shown && "page" }, title);
      }),
    );
    const tabSignal = nextTab();
    const content = await Promise.resolve(tabSignal).then(current.build).catch(errorState);
    if (!tabSignal.aborted) panel.replaceChildren(content);
  });
  return [bar, panel];
}
