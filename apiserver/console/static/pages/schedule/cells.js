// The cells that both tables of the schedule have.

import { h, text } from "../../dom.js";
import { dateTime, duration, quantity } from "../../format.js";
import { objectLink } from "../../router.js";

/** @typedef {{kind: string, namespace: string, name: string, firstTask?: string}} NamedWork */

/**
 * A gang of Pods is no object, so it links to its first Pod, if that is known.
 * @param {NamedWork} work
 */
export function workHref({ kind, namespace, name, firstTask }) {
  const [type, target] = kind === "gang" ? ["pods", firstTask] : [`${kind}s`, name];
  return target ? objectLink(type, namespace, target) : undefined;
}

/**
 * `KIND/NAME` as a link.
 * @param {NamedWork} work
 */
export function workLink(work) {
  const label = text(`${work.kind}/${work.name}`);
  const href = workHref(work);
  return href ? h("a", { href, title: `${work.namespace}/${work.name}` }, label) : label;
}

/**
 * `2 cores, 1 GiB mem`.
 * @param {Record<string, string | number>} request
 */
export function requestText(request) {
  const parts = Object.entries(request).map(([name, value]) =>
    name === "cpus" ? quantity(name, value) : `${quantity(name, value)} ${name}`,
  );
  return text(parts.join(", "));
}

/**
 * `in 5m`, `3h ago` or `now`.
 * @param {string} time
 * @param {number} now the server's time, in milliseconds since the epoch
 */
export function relativeTime(time, now) {
  const seconds = (Date.parse(time) - now) / 1000;
  const distance = duration(Math.abs(seconds));
  const label = seconds > 0 ? `in ${distance}` : `${distance} ago`;
  return h("time", { datetime: time, title: dateTime(time) }, seconds === 0 ? "now" : label);
}
