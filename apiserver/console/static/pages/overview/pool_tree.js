// The pool tree: what each pool holds, beside what its weight and its guarantee promise it.

import { h, text } from "../../dom.js";
import { count, number, percent } from "../../format.js";
import { listLink, objectLink } from "../../router.js";
import { emptyState, table } from "../../widgets.js";

/** @typedef {import("../../types/views.js").PoolShare} PoolShare */

/** The list of pools has the others. */
const ROWS_MAX = 100;

const HEADINGS = ["Pool", "Weight", "Share", "Entitled", "Guaranteed", "Running", "Waiting"];

/** @param {PoolShare[]} pools */
export function poolTree(pools) {
  if (pools.length === 0) return emptyState("No pools", "A pool is a team's share of the cluster.");
  const names = new Set(pools.map(({ name }) => name));
  // Among many pools, every bar would be short on a scale that ends at the whole cluster.
  const largest = (/** @type {PoolShare} */ pool) =>
    Math.max(pool.share, pool.entitlement, pool.guarantee);
  const shown = pools.slice(0, ROWS_MAX);
  const scale = Math.min(1, Math.max(...shown.map(largest)) * 1.1) || 1;
  const rows = shown.map((pool) => [
    poolName(pool.name, names),
    number(pool.weight),
    shareCell(pool, scale),
    pool.running + pool.waiting > 0
      ? percent(pool.entitlement)
      : h("span", { class: "muted", title: "If it had tasks" }, `(${percent(pool.entitlement)})`),
    pool.guarantee > 0 ? percent(pool.guarantee) : "–",
    number(pool.running),
    h("span", { class: pool.waiting > 0 ? "waits" : "muted" }, number(pool.waiting)),
  ]);
  const all = h("a", { href: listLink("resourcepools") }, `All ${count(pools.length, "pool")}`);
  const keys = shown.map(({ name }) => name);
  return [table("Pool tree", HEADINGS, rows, keys), legend(pools.length > ROWS_MAX && all)];
}

/**
 * A pool's name, indented below the ancestors that exist, and without theirs.
 * @param {string} name
 * @param {Set<string>} names
 */
function poolName(name, names) {
  const dots = [...name.matchAll(/\./g)].map(({ index }) => index);
  const ancestors = dots.filter((dot) => names.has(name.slice(0, dot)));
  const link = { href: objectLink("resourcepools", null, name), "aria-label": name };
  return h(
    "span",
    { class: ancestors.length > 0 && "child-pool", style: { "--depth": ancestors.length } },
    h("a", link, text(name.slice((ancestors.at(-1) ?? -1) + 1))),
  );
}

/**
 * @param {PoolShare} pool
 * @param {number} scale the share at the end of the bar
 */
function shareCell(pool, scale) {
  const offered =
    pool.offeredShare > 0 &&
    h("small", { class: "muted" }, `${percent(pool.offeredShare)} offered`);
  return h("div", { class: "share" }, shareBar(pool, scale), percent(pool.share), offered);
}

/**
 * @param {PoolShare} pool
 * @param {number} scale the share at the end of the bar
 */
function shareBar({ share, offeredShare, entitlement, guarantee, limit }, scale) {
  /** @type {(name: string, fraction: number) => HTMLElement} */
  const part = (name, fraction) =>
    h("i", { class: name, style: { "--to": `${Math.min(fraction / scale, 1) * 100}%` } });
  return h(
    "div",
    { class: "share-bar", title: limit !== null && `Limit: ${percent(limit)}` },
    offeredShare > 0 && part("offered", share),
    part("above", share - offeredShare),
    part("held", Math.min(share - offeredShare, Math.max(entitlement, guarantee))),
    guarantee > 0 && part("guarantee", guarantee),
    part("entitlement", entitlement),
    limit !== null && limit <= scale && part("limit", limit),
  );
}

/** @param {HTMLElement | false} more */
function legend(more) {
  const entries = Object.entries({
    held: "Share",
    above: "Above entitlement",
    offered: "Offered",
    entitlement: "Entitlement",
    guarantee: "Guarantee",
    limit: "Limit",
  });
  return h(
    "ul",
    { class: "legend", "aria-label": "Legend" },
    entries.map(([name, label]) => h("li", null, h("i", { class: name }), label)),
    more && h("li", { class: "push" }, more),
  );
}
