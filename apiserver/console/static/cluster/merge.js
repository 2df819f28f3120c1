// JSON merge patches (RFC 7386) for the editor. The server does the three-way merge of an apply.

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
 * Returns the patch that turns `from` into `to`.
 * @param {Record<string, any>} from
 * @param {Record<string, any>} to
 * @returns {Record<string, any>}
 */
export function mergePatch(from, to) {
  const changes = Object.keys({ ...from, ...to }).flatMap((key) => {
    const [was, is] = [field(from, key) ?? null, field(to, key) ?? null];
    if (isEqual(was, is)) return [];
    return [[key, isMap(was) && isMap(is) ? mergePatch(was, is) : is]];
  });
  return Object.fromEntries(changes);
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
