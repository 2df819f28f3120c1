// Shows how an object differs from what the user saw, or from what a write would make of it.

import { changedFields, isMap } from "../cluster/merge.js";
import { h, text } from "../dom.js";
import { notice } from "../widgets.js";
import { diffView } from "./diff.js";

/**
 * Says why a guarded write was not sent, and shows the difference.
 * @param {{seen: import("../types/objects.js").ApiObject, current: import("../types/objects.js").ApiObject}} change
 * @param {import("../cluster/guard.js").Dependencies} dependsOn
 */
export function changeNotice({ seen, current }, dependsOn) {
  const before = dependsOn(seen);
  const after = dependsOn(current);
  const what =
    seen.metadata.uid === current.metadata.uid
      ? ["Somebody else changed ", text(changedFields(before, after).join(", "))]
      : ["This ", text(seen.kind), " was deleted and created again"];
  return h(
    "div",
    { class: "stack" },
    notice("warn", what, " since you saw it. Nothing was written."),
    fieldsDiff(seen.kind, before, after),
  );
}

/**
 * The difference between two versions of an object's fields; null if there is none. For a Secret,
 * it only names the fields.
 * @param {string} kind
 * @param {object} before
 * @param {object} after
 */
export function fieldsDiff(kind, before, after) {
  const fields = changedFields(before, after);
  if (fields.length === 0) return null;
  if (kind === "Secret") return h("p", null, "Values are hidden: ", text(fields.join(", ")));
  return diffView(sortedJson(before), sortedJson(after));
}

/** @param {object} fields */
function sortedJson(fields) {
  /** @type {(key: string, value: any) => unknown} */
  const sorted = (_key, value) =>
    isMap(value)
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value;
  return JSON.stringify(fields, sorted, 2);
}
