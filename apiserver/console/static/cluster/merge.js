// Compares and merges JSON values, for the editor. The server does the three-way merge of an apply.

/** @typedef {import("./schema.js").SchemaCursor} SchemaCursor */

/**
 * A value before an edit, after it, and as it is stored now. `undefined` if it is absent.
 * @template T
 * @typedef {{base: T, mine: T, theirs: T}} Versions
 */

/**
 * The position of a merge in the object, and the conflicts that it has found.
 * @typedef {{schema: SchemaCursor, path: string, conflicts: string[]}} MergeContext
 */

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
 * Returns the merge patch (RFC 7386) that turns `from` into `to`.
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
 * Returns the paths of the fields that differ. A list counts as one field.
 * @param {any} from
 * @param {any} to
 * @returns {string[]}
 */
export function changedFields(from, to, path = "") {
  if (isEqual(from, to)) return [];
  if (!isMap(from) || !isMap(to)) return [path];
  return Object.keys({ ...from, ...to }).flatMap((key) =>
    changedFields(field(from, key), field(to, key), childPath(path, key)),
  );
}

/**
 * Makes the user's changes to the stored object. Where both have changed a field, hers wins, and
 * `conflicts` has its path.
 * @param {Versions<any>} versions
 * @param {SchemaCursor} schema
 */
export function mergeEdit(versions, schema) {
  /** @type {string[]} */
  const conflicts = [];
  return { merged: mergeValue(versions, { schema, path: "", conflicts }), conflicts };
}

/**
 * @param {Versions<any>} versions
 * @param {MergeContext} context
 * @returns {any}
 */
function mergeValue({ base, mine, theirs }, context) {
  if (isEqual(base, mine) || isEqual(mine, theirs)) return theirs;
  if (isEqual(base, theirs)) return mine;
  if (isMap(mine) && isMap(theirs)) return mergeMap({ base, mine, theirs }, context);

  const [was, is, stored] = [base ?? [], mine, theirs].map((list) => byKey(list, context.schema));
  if (was && is && stored) return mergeList({ base: was, mine: is, theirs: stored }, context);
  context.conflicts.push(context.path);
  return mine;
}

/**
 * @param {Versions<Record<string, any>>} versions
 * @param {MergeContext} context
 */
function mergeMap({ base, mine, theirs }, { schema, path, conflicts }) {
  const entries = Object.keys({ ...theirs, ...mine }).map((key) => {
    const versions = { base: field(base, key), mine: field(mine, key), theirs: field(theirs, key) };
    const context = { schema: schema.field(key), path: childPath(path, key), conflicts };
    return [key, mergeValue(versions, context)];
  });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

/**
 * @param {Versions<Map<string, any>>} versions
 * @param {MergeContext} context
 */
function mergeList({ base, mine, theirs }, { schema, path, conflicts }) {
  // The order can matter: a variable may refer to an earlier one. Theirs stays unless she changed it.
  const isReordered = !isEqual(sharedKeys(base, mine), sharedKeys(mine, base));
  const keys = isReordered ? interleaved(mine, theirs) : interleaved(theirs, mine);
  const entries = keys.map((key) => {
    const versions = { base: base.get(key), mine: mine.get(key), theirs: theirs.get(key) };
    return mergeValue(versions, { schema: schema.entry(), path: `${path}[${key}]`, conflicts });
  });
  return entries.filter((entry) => entry !== undefined);
}

/**
 * The entries of a list by their keys; null unless each has its own.
 * @param {unknown} list
 * @param {SchemaCursor} schema
 * @returns {Map<string, any> | null}
 */
function byKey(list, schema) {
  if (!Array.isArray(list)) return null;
  const entries = new Map();
  for (const entry of list) {
    const key = schema.keyOf(entry);
    if (key === null || entries.has(key)) return null;
    entries.set(key, entry);
  }
  return entries;
}

/**
 * @param {Map<string, any>} ordered
 * @param {Map<string, any>} other
 */
function sharedKeys(ordered, other) {
  return [...ordered.keys()].filter((key) => other.has(key));
}

/**
 * The keys of `ordered`, with each further key of `other` behind the one that it follows there.
 * @param {Map<string, any>} ordered
 * @param {Map<string, any>} other
 */
function interleaved(ordered, other) {
  const keys = [...ordered.keys()];
  let previous = -1;
  for (const key of other.keys()) {
    if (ordered.has(key)) previous = keys.indexOf(key);
    else keys.splice(++previous, 0, key);
  }
  return keys;
}

/**
 * @param {string} path
 * @param {string} key
 */
function childPath(path, key) {
  return path ? `${path}.${key}` : key;
}

/**
 * A key may be called `constructor`.
 * @param {any} map
 * @param {string} key
 */
function field(map, key) {
  return Object.hasOwn(map ?? {}, key) ? map[key] : undefined;
}
