// Finds and lists the other objects that an action stops, deletes or orphans.

import { ApiError, get } from "../api.js";
import { findType } from "../cluster/discovery.js";
import { pathOf } from "../cluster/paths.js";
import { h, text } from "../dom.js";
import { number } from "../format.js";
import { query } from "../router.js";
import { pluralTitle } from "../shell/navigation.js";

/** @typedef {import("../cluster/discovery.js").ResourceType} ResourceType */

/**
 * Some objects of one type.
 * @typedef {object} ObjectNames
 * @property {string} title of the type
 * @property {string[]} names
 * @property {number} total can be more than there are names
 * @property {boolean} [isForbidden] if so, the user may not list them, and none are named
 */

/**
 * Objects to which an action does the same.
 * @typedef {object} Dependents
 * @property {string} outcome such as "Deleted with it"
 * @property {ObjectNames[]} objects
 * @property {boolean} [isExpected] if so, another such object needs no new confirmation
 */

/** The most rows that a view returns. */
const NAMES_MAX = 500;
const NAMES_SHOWN = 20;

/**
 * Lists the names of objects.
 * @param {string | ResourceType} wanted a type, or its name
 * @param {string | undefined} namespace empty for all
 * @param {{owner?: string, labelSelector?: string, fieldSelector?: string}} [filter]
 * @returns {Promise<ObjectNames>}
 */
export async function listNames(wanted, namespace, filter) {
  const type = typeof wanted === "string" ? await findType(wanted) : wanted;
  if (!type) throw new Error(`The server has no type ${wanted}`);
  const title = pluralTitle(type);
  const params = query({ ...filter, view: "true", limit: NAMES_MAX });
  /** @type {import("../types/views.js").ViewPage | null} */
  const page = await unlessForbidden(get(pathOf(type, namespace) + params));
  if (!page) return forbidden(title);
  const names = page.rows.map(({ object }) => (namespace ? object.metadata.name : nameOf(object)));
  return { title, names, total: page.total };
}

/**
 * Lists whole objects. Returns null if the user may not.
 * @param {string} path of a collection
 * @param {string} [fieldSelector]
 * @returns {Promise<import("../types/objects.js").ApiObject[] | null>}
 */
export async function listObjects(path, fieldSelector) {
  return (await unlessForbidden(get(path + query({ fieldSelector }))))?.items ?? null;
}

/**
 * @param {string} title of their type
 * @param {{metadata: {namespace?: string, name: string}}[] | null | undefined} objects absent if
 *   the user may not list them
 * @returns {ObjectNames}
 */
export function namesOf(title, objects) {
  return objects ? { title, names: objects.map(nameOf), total: objects.length } : forbidden(title);
}

/** @param {{metadata: {namespace?: string, name: string}}} object */
export function nameOf({ metadata: { namespace, name } }) {
  return namespace ? `${namespace}/${name}` : name;
}

/** @param {Dependents[]} groups */
export function dependentsView(groups) {
  const lists = groups.map(({ outcome, objects }) => {
    const items = objects
      .filter(({ total }) => total > 0)
      .map(({ title, names, total }) =>
        h("li", null, text(title), `: `, text(abridged(names, total))),
      );
    const list = h("ul", { "aria-label": outcome }, items);
    return items.length > 0 && h("div", null, h("strong", null, outcome), list);
  });
  const unknown = groups.flatMap(({ objects }) => objects).filter((list) => list.isForbidden);
  const titles = [...new Set(unknown.map(({ title }) => title))];
  const gap = `Not shown, since you may not list them: ${abridged(titles, titles.length)}.`;
  return h(
    "div",
    { class: "stack dependents notices" },
    lists,
    titles.length > 0 && h("p", { class: "muted" }, text(gap)),
  );
}

/**
 * The `affected` of a form.
 * @param {Dependents[]} groups
 */
export function affectedNames(groups) {
  return groups
    .filter(({ isExpected }) => !isExpected)
    .flatMap(({ objects }) => objects)
    .flatMap(({ title, names }) => names.map((name) => `${name} (${title})`));
}

/**
 * `a, b, and 12 more`.
 * @param {string[]} names
 * @param {number} total
 */
export function abridged(names, total) {
  const shown = names.slice(0, NAMES_SHOWN);
  const rest = total > shown.length ? [`and ${number(total - shown.length)} more`] : [];
  return [...shown, ...rest].join(", ");
}

/** @param {string} title */
function forbidden(title) {
  return { title, names: [], total: 0, isForbidden: true };
}

/** @param {Promise<any>} response */
function unlessForbidden(response) {
  return response.catch((error) => {
    if (error instanceof ApiError && error.code === 403) return null;
    throw error;
  });
}
