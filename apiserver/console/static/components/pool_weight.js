// Changes a pool's weight, after a preview of what the allocator would do with it.

import { get, request } from "../api.js";
import { h, text, update } from "../dom.js";
import { count, number, percent } from "../format.js";
import { objectLink, query } from "../router.js";
import { bar, errorState, table } from "../widgets.js";

/** @typedef {import("../types/why.js").WhatIf} WhatIf */
/** @typedef {import("../types/why.js").WhatIfPool} WhatIfPool */
/** @typedef {import("../types/why.js").WhatIfTasks} WhatIfTasks */

/** A preview is costly, so it waits until the user has stopped typing. */
const TYPING_MS = 350;

const POOLS_SHOWN = 20;

const HINT = "Enter another weight to see what would move. Nothing changes until you apply it.";

/**
 * @param {{pool: string}} options the pool's name
 * @param {AbortSignal} signal
 */
export function poolWeight({ pool }, signal) {
  const path = `/apis/stoa.dev/v1/resourcepools/${encodeURIComponent(pool)}`;
  const limits = { min: 0.001, max: 1e6, step: "any", required: true };
  const input = h("input", { type: "number", ...limits, oninput });
  const status = h("span", { class: "muted", role: "status" }, HINT);
  const [failure, result] = [h("div"), h("div", { class: "stack" })];
  let [pending, timer] = [new AbortController(), 0];

  /** @param {string} message */
  function reset(message) {
    clearTimeout(timer);
    pending.abort();
    pending = new AbortController();
    update(failure);
    update(result);
    update(status, message);
  }

  function oninput() {
    reset(input.validity.valid ? "Simulating…" : input.validationMessage);
    if (input.validity.valid) timer = setTimeout(preview, TYPING_MS);
  }

  async function preview() {
    const own = AbortSignal.any([signal, pending.signal]);
    try {
      /** @type {WhatIf} */
      const effect = await get(`${path}/whatif${query({ weight: input.valueAsNumber })}`, own);
      update(status, summary(effect));
      update(result, details(effect, pool));
    } catch (error) {
      if (own.aborted) return;
      update(status, "No preview is available.");
      update(failure, errorState(error));
    }
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    const body = { spec: { weight: input.valueAsNumber } };
    try {
      await request("PATCH", path, { body, contentType: "application/merge-patch+json", signal });
      reset(`The weight is now ${body.spec.weight}.`);
    } catch (error) {
      update(failure, errorState(error));
    }
  }

  get(path, signal).then(
    (object) => input.setAttribute("value", object.spec.weight),
    (error) => update(failure, errorState(error)),
  );
  signal.addEventListener("abort", () => clearTimeout(timer));
  const apply = h("button", { class: "primary" }, "Apply weight");
  const form = h(
    "form",
    { class: "row", onsubmit },
    h("label", null, "Weight", input),
    apply,
    status,
  );
  return h("div", { class: "stack pool-weight" }, form, failure, result);
}

/** @param {WhatIf} effect */
function summary({ pools, started, preempted }) {
  if (started.count + preempted.count > 0) {
    const [starts, stops] = [count(started.count, "task"), number(preempted.count)];
    return `${starts} would start, and ${stops} would be preempted.`;
  }
  return pools.some(isAffected)
    ? "No task would move now. Shares would approach the new fair shares as tasks end."
    : "No task would move. A weight matters only while pools compete for resources.";
}

/** @param {WhatIfPool} pool */
function isAffected({ before, after }) {
  return Math.abs(after.share - before.share) + Math.abs(after.fairShare - before.fairShare) > 1e-6;
}

/**
 * @param {WhatIf} effect
 * @param {string} changed the pool whose weight changes
 */
function details({ pools, started, preempted }, changed) {
  const others = pools.filter((pool) => pool.name !== changed && isAffected(pool));
  const shown = [...pools.filter((pool) => pool.name === changed), ...others.slice(0, POOLS_SHOWN)];
  const rows = shown.map(({ name, before, after }) => [
    h("a", { href: objectLink("resourcepools", null, name) }, text(name)),
    before.weight === after.weight ? before.weight : `${before.weight} → ${after.weight}`,
    bars(`Share of ${name}`, before.share, after.share),
    bars(`Fair share of ${name}`, before.fairShare, after.fairShare),
  ]);
  const hidden = others.length - POOLS_SHOWN;
  return [
    table("Pools before and after", ["Pool", "Weight", "Share", "Fair share"], rows),
    hidden > 0 && h("p", { class: "muted" }, `${count(hidden, "more pool")} would change.`),
    h(
      "div",
      { class: "columns" },
      moved("Would start", started),
      moved("Would be preempted", preempted),
    ),
  ];
}

/**
 * @param {string} label
 * @param {number} before
 * @param {number} after
 */
function bars(label, before, after) {
  return h(
    "div",
    { class: "before-after" },
    [h("span", { class: "muted" }, "before"), bar(before, `${label} before`, "neutral")],
    h("span", { class: "muted" }, percent(before)),
    [h("span", null, "after"), bar(after, `${label} after`)],
    h("span", null, percent(after)),
  );
}

/**
 * @param {string} title
 * @param {WhatIfTasks} tasks
 */
function moved(title, { count: all, tasks }) {
  if (all === 0) return null;
  const items = tasks.map(({ namespace, name, pool, agent }) =>
    h(
      "li",
      null,
      h("a", { href: objectLink("tasks", namespace, name) }, text(`${namespace}/${name}`)),
      h("span", { class: "muted" }, " of pool ", text(pool), " on ", text(agent)),
    ),
  );
  const more = all > tasks.length && h("li", null, `and ${number(all - tasks.length)} more`);
  const list = h("ul", { "aria-label": title }, items, more);
  return h("div", null, h("h3", null, `${title}: ${number(all)}`), list);
}
