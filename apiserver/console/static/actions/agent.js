// Actions on agents, with the requests of `stoa cordon`, `stoa uncordon` and `stoa drain`.

import { request } from "../api.js";
import { MERGE_PATCH } from "../cluster/merge.js";
import { h, text, update } from "../dom.js";
import { dateTime, parseSpan } from "../format.js";
import { FOREVER, throttled } from "../lifetime.js";
import { affectedNames, dependentsView } from "./dependents.js";
import { field, patching } from "./dialog.js";
import { drainedWork } from "./drained_work.js";

/** @typedef {import("./dialog.js").Action} Action */

const FIELD_MANAGER = "stoa";

const TYPING_INTERVAL_MS = 250;
const CLOCK_INTERVAL_MS = 1000;

/**
 * The controllers set a drain's `since` just after it is requested, so that is no change.
 * @type {import("../cluster/guard.js").Dependencies}
 */
function cordonAndDrain({ spec: { unschedulable = false, drain, maintenance = [] } = {} }) {
  const { since: _since, ...terms } = drain ?? {};
  return { spec: { unschedulable, maintenance, ...(drain && { drain: terms }) } };
}

/** @type {Action} */
export const cordon = {
  label: "Cordon",
  permission: { verb: "patch" },
  dependsOn: cordonAndDrain,
  prepare: ({ path }) => ({
    effect: "No new task is placed on it. Its tasks keep running.",
    run: patching(path, FIELD_MANAGER, () => ({ spec: { unschedulable: true } })),
  }),
};

/** @type {Action} */
export const uncordon = {
  label: "Uncordon",
  permission: { verb: "patch" },
  dependsOn: cordonAndDrain,
  prepare({ path, object: { spec } }) {
    /** @type {{from?: string, until?: string}[]} */
    const windows = spec.maintenance ?? [];
    const later = windows.filter(({ from }) => Date.parse(from ?? "") > Date.now());
    const started = windows.filter((window) => !later.includes(window));
    const cancelled = started.map(({ until }) =>
      until ? `the maintenance until ${dateTime(until)}` : "the maintenance without an end",
    );
    if (spec.drain) cancelled.unshift(`the drain (${spec.drain.reason ?? "no reason given"})`);
    const maintenance = started.length > 0 ? later : undefined;
    return {
      effect: "It receives tasks again.",
      details: h("p", null, cancelled.length > 0 && text(`This cancels ${cancelled.join(", ")}.`)),
      run: patching(path, FIELD_MANAGER, () => ({
        spec: { unschedulable: false, drain: null, maintenance },
      })),
    };
  },
};

/** @type {Action} */
export const drain = {
  label: "Drain",
  isDestructive: true,
  permission: { verb: "patch" },
  dependsOn: cordonAndDrain,
  async prepare({ path, object: { metadata, spec } }) {
    const work = await drainedWork(metadata.name);
    const earlier = spec?.unschedulable ? spec.drain : undefined;
    const deadline = h("input", { placeholder: "never; or e.g. 10m", value: earlier?.deadline });
    const reason = h("input", {
      placeholder: "shown to the owners of the evicted tasks",
      value: earlier?.reason,
    });
    // The nulls clear an earlier drain, so that this one starts fresh.
    const terms = () => ({
      since: null,
      afterwards: null,
      deadline: deadline.value.trim() || null,
      reason: reason.value || null,
    });
    const details = h("div");
    const when = followDeadline(path, deadline, () =>
      update(details, dependentsView(work(when()))),
    );
    update(details, dependentsView(work(when())));
    const replaces = earlier ? " This replaces its drain, and the deadline counts from now." : "";
    return {
      effect: `It is cordoned, and its tasks are stopped as their disruption budgets allow; after the deadline, regardless of them.${replaces}`,
      fields: [field("Deadline", deadline), field("Reason", reason)],
      details,
      affected: () => affectedNames(work(when())),
      run: patching(path, FIELD_MANAGER, () => ({ spec: { unschedulable: true, drain: terms() } })),
    };
  },
};

/**
 * Returns a function that says when the deadline in `input` would end; null if there is none.
 * @param {string} path of the agent
 * @param {HTMLInputElement} input
 * @param {() => void} onChange called when that may have changed
 */
function followDeadline(path, input, onChange) {
  let known = { typed: "", ms: NaN };
  // Only the server knows all spellings of a duration. It returns the usual one.
  const resolve = throttled(TYPING_INTERVAL_MS, FOREVER, async () => {
    const typed = input.value.trim();
    if (!typed) return;
    const options = { body: { spec: { drain: { deadline: typed } } }, contentType: MERGE_PATCH };
    const agent = await request("PATCH", `${path}?dryRun=All`, options).catch(() => null);
    if (typed !== input.value.trim()) return;
    known = { typed, ms: parseSpan(agent?.spec.drain.deadline ?? "") };
    onChange();
  });
  input.addEventListener("input", () => {
    onChange();
    resolve();
  });
  resolve();
  const clock = setInterval(
    () => (input.isConnected ? onChange() : clearInterval(clock)),
    CLOCK_INTERVAL_MS,
  );

  return () => {
    const typed = input.value.trim();
    if (!typed) return null;
    const end = new Date(Date.now() + known.ms);
    const isKnown = typed === known.typed && !Number.isNaN(end.getTime());
    return isKnown ? dateTime(end.getTime()) : "the deadline";
  };
}
