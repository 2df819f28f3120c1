// The resource types that the server has.

import { request } from "../api.js";

/**
 * @typedef {object} ResourceType
 * @property {string} id `plural.group`, or the plural alone in the core group
 * @property {string} group
 * @property {string} apiVersion
 * @property {string} plural
 * @property {string} kind
 * @property {boolean} namespaced
 * @property {string[]} verbs
 * @property {string[]} subresources
 * @property {string[]} names in lower case, all that the CLI accepts
 */

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/** Core types come first, then Stoa's, then the other built-in ones; in each group, the preferred version. */
let known = /** @type {ResourceType[]} */ ([]);

/** Reads the types from the server again. */
export async function discover() {
  const read = (/** @type {string} */ path) => request("GET", path, { accept: AGGREGATED });
  const groups = (await Promise.all([read("/api"), read("/apis")])).flatMap((list) => list.items);
  const rank = (/** @type {ResourceType} */ type) =>
    isCustom(type) ? -2 : ["stoa.dev", ""].indexOf(type.group);
  known = groups.flatMap(typesOfGroup).sort((a, b) => rank(b) - rank(a));
  return known;
}

/** Reads the types unless it has them. */
export async function ensureDiscovered() {
  if (known.length === 0) await discover();
}

/** The types of the last discovery. */
export function knownTypes() {
  return known;
}

/**
 * Finds a type by a name such as `tasks` or `Deployment.apps`.
 * @param {string} name
 */
export function findType(name) {
  return find(hasName(name));
}

/**
 * Like {@link findType}, among the {@link knownTypes}.
 * @param {string} name
 */
export function knownType(name) {
  return known.find(hasName(name));
}

/**
 * @param {string} name
 * @returns {(type: ResourceType) => boolean}
 */
function hasName(name) {
  const [first = "", ...rest] = name.toLowerCase().split(".");
  const group = rest.join(".");
  return (type) => type.names.includes(first) && (!group || type.group === group);
}

/** @param {{apiVersion: string, kind: string}} object */
export function typeOf({ apiVersion, kind }) {
  return find((type) => type.apiVersion === apiVersion && type.kind === kind);
}

/**
 * Returns true unless the type's group is one of Kubernetes' or Stoa's.
 * @param {ResourceType} type
 */
export function isCustom({ group }) {
  return !/^[^.]*$|^stoa\.dev$|\.k8s\.io$/.test(group);
}

/**
 * The shortest name by which {@link findType} finds this type, also when more types are defined.
 * @param {ResourceType} type
 */
export function shortName(type) {
  const isFirst = known.find(({ names }) => names.includes(type.plural))?.id === type.id;
  return isFirst && !isCustom(type) ? type.plural : type.id;
}

/** @param {(type: ResourceType) => boolean} matches */
async function find(matches) {
  // The type may have been defined since the last discovery.
  return known.find(matches) ?? (await discover()).find(matches);
}

/**
 * @param {{metadata: {name?: string}, versions: {version: string, resources?: any[]}[]}} listed
 * @returns {ResourceType[]}
 */
function typesOfGroup({ metadata: { name: group = "" }, versions }) {
  return versions.flatMap(({ version, resources = [] }) =>
    resources.map(
      ({ resource, responseKind, scope, verbs, shortNames = [], subresources = [] }) => ({
        id: group ? `${resource}.${group}` : resource,
        group,
        apiVersion: group ? `${group}/${version}` : version,
        plural: resource,
        kind: responseKind.kind,
        namespaced: scope === "Namespaced",
        verbs,
        subresources: subresources.map((/** @type {any} */ one) => one.subresource),
        names: [resource, responseKind.kind.toLowerCase(), ...shortNames],
      }),
    ),
  );
}
