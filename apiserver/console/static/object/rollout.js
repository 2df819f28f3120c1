// The progress of a workload's rollout, and its revisions.

import { openAction } from "../actions/dialog.js";
import { rollBack } from "../actions/workload.js";
import { isPermitted } from "../cluster/access.js";
import { revisionSource, revisionsOf, rolloutProgress } from "../cluster/rollout.js";
import { watchObjects } from "../cluster/watch.js";
import { h, text, update } from "../dom.js";
import { objectLink } from "../router.js";
import { badge, button, card, errorState, loading, meter, since, table } from "../widgets.js";

/** @param {import("../types/objects.js").ApiObject} workload */
export function rolloutCard(workload) {
  const { detail, desired, updated, available } = rolloutProgress(workload);
  return card(
    "Rollout",
    h("p", { class: "state", role: "status" }, detail),
    h(
      "div",
      { class: "meters" },
      meter("Up to date", updated, desired, String),
      meter("Available", available, desired, String),
    ),
  );
}

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function revisionsTab(live, signal) {
  const progress = h("div");
  const list = h("div", { tabindex: -1 }, loading());
  /** @type {any[] | undefined} */
  let candidates;
  const row = (
    /** @type {import("../cluster/rollout.js").Revision} */ { number, source, template, isCurrent },
  ) => {
    const { namespace, name, annotations, creationTimestamp } = source.metadata;
    const images = template.spec?.containers
      ?.map((/** @type {any} */ { image }) => image)
      .filter(Boolean);
    const choose = () => openAction(rollBack(number), live, signal);
    return [
      number,
      h("a", { href: objectLink(source.kind.toLowerCase(), namespace, name) }, text(name)),
      text(images?.join(", ") || "–"),
      text(annotations?.["kubernetes.io/change-cause"] ?? "–"),
      since(creationTimestamp),
      isCurrent
        ? badge("Current", "ok")
        : isPermitted(live, rollBack().permission) &&
          button("Roll back", choose, { "aria-label": `Roll back to revision ${number}` }),
    ];
  };
  const render = () => {
    update(progress, rolloutCard(live.object));
    if (!candidates) return;
    const headings = ["Revision", "Name", "Images", "Change cause", "Age", "State"];
    const revisions = revisionsOf(live.object, candidates);
    const keys = revisions.map(({ source }) => source.metadata.uid);
    update(list, table("Revisions", headings, revisions.map(row), keys));
  };
  const onChange = (/** @type {any[]} */ objects) => {
    candidates = objects;
    render();
  };
  const { path, selectors } = revisionSource(live.object);
  watchObjects(path, selectors, signal, onChange, (error) => update(list, errorState(error)));
  live.follow(signal, render);
  return h("div", { class: "stack" }, progress, card("Revisions", list));
}
