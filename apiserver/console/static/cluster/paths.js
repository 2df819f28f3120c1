// The API paths of collections and objects.

/** @typedef {import("./discovery.js").ResourceType} ResourceType */

/**
 * The path of a collection.
 * @param {ResourceType} type
 * @param {string | undefined} namespace empty for all
 */
export function pathOf(type, namespace) {
  const prefix = type.group ? "apis" : "api";
  const scope = type.namespaced && namespace ? `namespaces/${segment(namespace)}/` : "";
  return `/${prefix}/${type.apiVersion}/${scope}${type.plural}`;
}

/**
 * The path of one object. Throws if the name or the namespace would address anything else.
 * @param {ResourceType} type
 * @param {string | undefined} namespace
 * @param {string} name
 */
export function objectPath(type, namespace, name) {
  if (type.namespaced && !namespace) throw new Error(`A ${type.kind} needs a namespace`);
  return `${pathOf(type, namespace)}/${segment(name)}`;
}

/** @param {string} name */
function segment(name) {
  // The server skips an empty segment, and the browser resolves "." and "..".
  if (!name || /^\.{0,2}$|\//.test(name)) throw new Error(`"${name}" is not a valid name`);
  return encodeURIComponent(name);
}
