// The items of an array's indexes.

import { get } from "../../api.js";
import { query } from "../../router.js";

/**
 * Returns a function that gives the items of a page. They never change, so it requests them only if
 * the page has a new index.
 * @param {string} path of the Job
 */
export function itemReader(path) {
  /** @type {Record<number, string>} */
  let items = {};
  /** @type {(page: import("../../types/array.js").IndexPage, signal: AbortSignal) => Promise<typeof items>} */
  return async ({ hasItems, indexes }, signal) => {
    const wanted = indexes.map(({ index }) => index);
    if (hasItems && wanted.some((index) => !(index in items))) {
      ({ items } = await get(`${path}/items${query({ indexes: wanted.join() })}`, signal));
    }
    return items;
  };
}
