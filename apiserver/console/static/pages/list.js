// The list of all objects of one type.

import { objectTable } from "../components/object_table.js";
import { h } from "../dom.js";
import { qualifiedTitle } from "../shell/navigation.js";

/**
 * @param {{type: import("../cluster/discovery.js").ResourceType, namespace: string}} options
 * @param {AbortSignal} signal
 */
export function listPage({ type, namespace }, signal) {
  const title = h("h1", null, qualifiedTitle(type));
  return h("div", { class: "stack" }, title, objectTable({ type, namespace }, signal));
}
