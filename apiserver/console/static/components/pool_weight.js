// Changes a pool's weight, after a preview of what the allocator would do with it.

import { patching } from "../actions/dialog.js";
import { writeUntil } from "../actions/writes.js";
import { poll } from "../api/poll.js";
import { get } from "../api.js";
import { agreesWith, ChangedError, guardedWrite } from "../cluster/guard.js";
import { h, text, update } from "../dom.js";
import { count, number, percent } from "../format.js";
import { restartable } from "../lifetime.js";
import { changeNotice } from "../object/change.js";
import { objectLink, query } from "../router.js";
import { bar, confirmButton, errorState, table } from "../widgets.js";

/** @typedef {import("../types/why.js").WhatIf} WhatIf */
/** @typedef {import("../types/why.js").WhatIfPool} WhatIfPool */
/** @typedef {import("../types/why.js").WhatIfTasks} WhatIfTasks */

/** A preview is costly, so it waits until the user has stopped typing. */
const TYPING_MS = 350;

/** It is repeated, since tasks and other pools change what would move. */
const PREVIEW_INTERVAL_MS = 10_000;

const POOLS_SHOWN = 20;

const HINT = "Enter another weight to see what would move. Nothing changes until you apply it.";

/** @type {import("../cluster/guard.js").Dependencies} */
const weightOf = ({ spec: { weight } }) => ({ spec: { weight } });

/**
 * @param {import("../types/objects.js").LiveObject} live the pool
 * @param {AbortSignal} signal
 */
export function poolWeight(live, signal) {
  const { path } = live;
  const limits = { min: 0.001, max: 1e6, step: "any", required: true };
  const input = h("input", { type: "number", ...limits, oninput });
  const status = h("span", { class: "muted", role: "status" }, HINT);
  const failure = h("div", { tabindex: -1 });
  const result = h("div", { class: "stack" });
  const nextPreview = restartable(signal);
  /** The pool as it was when the input last showed its weight. */
  let seen = live.object;
  let isEdited = false;

  /** @param {string} message */
  function reset(message) {
    update(failure);
    update(result);
    update(status, message);
    return nextPreview();
  }

  function oninput() {
    isEdited = true;
    const own = reset(input.validity.valid ? "Simulating…" : input.validationMessage);
    if (!input.validity.valid) return;
    const start = () => followPreview(live, input.valueAsNumber, { status, result }, own);
    setTimeout(() => own.aborted || start(), TYPING_MS);
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    const weight = input.valueAsNumber;
    const patch = patching(path, "stoa", () => ({ spec: { weight } }));
    try {
      seen = await writeUntil(signal, `Apply weight: ${seen.metadata.name}`, (send) =>
        guardedWrite(path, seen, agreesWith(seen, weightOf), (current) => patch(send, current)),
      );
      isEdited = false;
      reset(`The weight is now ${weight}.`);
    } catch (error) {
      const isChanged = error instanceof ChangedError;
      if (isChanged) seen = error.current;
      update(failure, isChanged ? changeNotice(error, weightOf) : errorState(error));
      failure.focus();
    }
  }

  live.follow(signal, (pool) => {
    // The watch can lag behind the response to a write.
    if (isEdited || Number(pool.metadata.generation) < Number(seen.metadata.generation)) return;
    if (pool.spec.weight !== seen.spec.weight) reset(HINT);
    seen = pool;
    input.value = pool.spec.weight;
  });
  const apply = confirmButton("Apply weight", null, "primary");
  const form = h(
    "form",
    { class: "row", onsubmit },
    h("label", null, "Weight", input),
    apply,
    status,
  );
  return h("div", { class: "stack pool-weight" }, form, failure, result);
}

/**
 * Shows what a weight would move, and keeps that current.
 * @param {import("../types/objects.js").LiveObject} live
 * @param {number} weight
 * @param {{status: HTMLElement, result: HTMLElement}} output
 * @param {AbortSignal} signal
 */
function followPreview(live, weight, { status, result }, signal) {
  const load = async () => {
    try {
      /** @type {WhatIf} */
      const effect = await get(`${live.path}/whatif${query({ weight })}`, signal);
      update(status, summary(effect));
      update(result, details(effect, live.object.metadata.name));
      return true;
    } catch (error) {
      if (signal.aborted) return false;
      update(status, "No preview is available.");
      update(result, errorState(error));
      return false;
    }
  };
  const refresh = poll(signal, load, PREVIEW_INTERVAL_MS);
  let { generation } = live.object.metadata;
  live.follow(signal, ({ metadata }) => {
    if (metadata.generation !== generation) refresh();
    generation = metadata.generation;
  });
}

/** @param {WhatIf} effect */
function summary({ pools, started, preempted }) {
  if (started.count + preempted.count > 0) {
    const [starts, stops] = [count(started.count, "task"), number(preempted.count)];
    return `${starts} would start, and ${stops} would be preempted.`;
  }
  // Unlike an entitlement, a fair share changes only if a pool wants more than it has.
  return pools.some((pool) => changes(pool, "fairShare"))
    ? "No task would move now. Shares would follow the new weight as tasks end."
    : "No task would move. A weight matters only while pools compete for resources.";
}

/**
 * @param {WhatIfPool} pool
 * @param {"fairShare" | "entitlement"} figure it counts besides the share
 */
function changes({ before, after }, figure) {
  return Math.abs(after.share - before.share) + Math.abs(after[figure] - before[figure]) > 1e-6;
}

/**
 * @param {WhatIf} effect
 * @param {string} changed the pool whose weight changes
 */
function details({ pools, started, preempted }, changed) {
  const others = pools.filter((pool) => pool.name !== changed && changes(pool, "entitlement"));
  const shown = [...pools.filter((pool) => pool.name === changed), ...others.slice(0, POOLS_SHOWN)];
  const rows = shown.map(({ name, before, after }) => [
    h("a", { href: objectLink("resourcepools", null, name) }, text(name)),
    before.weight === after.weight ? before.weight : `${before.weight} → ${after.weight}`,
    bars(`Share of ${name}`, before.share, after.share),
    bars(`Entitlement of ${name}`, before.entitlement, after.entitlement),
  ]);
  const hidden = others.length - POOLS_SHOWN;
  return [
    table("Pools before and after", ["Pool", "Weight", "Share", "Entitled"], rows),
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
