// Recognises arrays: the Jobs of `stoa run --array`, whose indexes run in pilots.

/** @param {import("../types/objects.js").ApiObject} object */
export function isArray({ kind, spec }) {
  return kind === "Job" && spec?.managedBy === "stoa.dev/array";
}
