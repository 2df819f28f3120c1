// JSON merge patches (RFC 7386), computed as in cli/src/merge.rs.

export const MERGE_PATCH = "application/merge-patch+json";
export const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/**
 * @param {any} value
 * @returns {value is Record<string, any>}
 */
export function isMap(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Compares JSON values, whatever the order of their keys.
 * @param {any} a
 * @param {any} b
 * @returns {boolean}
 */
export function isEqual(a, b) {
  if (!a || !b || typeof a !== "object" || typeof b !== "object") return a === b;
  const keys = Object.keys(a);
  if (Array.isArray(a) !== Array.isArray(b) || keys.length !== Object.keys(b).length) return false;
  return keys.every((key) => isEqual(a[key], field(b, key)));
}

/**
 * Returns a patch with the fields of `wanted` that differ from `live`, and a null for each field
 * that is in `last` and `live` but not in `wanted`.
 * @param {any} last
 * @param {Record<string, any>} live
 * @param {Record<string, any>} wanted
 * @returns {Record<string, any>}
 */
export function threeWayPatch(last, live, wanted) {
  const changed = Object.entries(wanted).flatMap(([key, want]) => {
    const have = field(live, key);
    if (!isMap(have) || !isMap(want)) return isEqual(have ?? null, want) ? [] : [[key, want]];
    const inner = threeWayPatch(field(last, key), have, want);
    return Object.keys(inner).length > 0 ? [[key, inner]] : [];
  });
  const removed = Object.keys(isMap(last) ? last : {})
    .filter((key) => !Object.hasOwn(wanted, key) && Object.hasOwn(live, key))
    .map((key) => [key, null]);
  return Object.fromEntries([...changed, ...removed]);
}

/**
 * Returns the fields that `patch` would overwrite, and that changed between `base` and `live`.
 * @param {any} patch
 * @param {any} base
 * @param {any} live
 * @param {string[]} path
 * @returns {string[]}
 */
export function conflicts(patch, base, live, path = []) {
  if (!isMap(patch))
    return isEqual(base, live) || isEqual(patch, live ?? null) ? [] : [path.join(".")];
  return Object.entries(patch).flatMap(([key, inner]) =>
    conflicts(inner, field(base, key), field(live, key), [...path, key]),
  );
}

/**
 * A key may be called `constructor`.
 * @param {any} map
 * @param {string} key
 */
function field(map, key) {
  return Object.hasOwn(map ?? {}, key) ? map[key] : undefined;
}
