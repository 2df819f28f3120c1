// The workloads of a namespace, each with its health, its replicas and its addresses.

import { poll } from "../../api/poll.js";
import {
  addressesOf,
  addressReader,
  listIfAllowed,
  serviceAddresses,
} from "../../cluster/addresses.js";
import { healthBadge, isHealthColumn, TABLE } from "../../components/health.js";
import { routeLink } from "../../components/route_link.js";
import { h, text, update } from "../../dom.js";
import { count } from "../../format.js";
import { link, listLink, objectLink } from "../../router.js";
import { badge, card, emptyState, errorState, loading, table } from "../../widgets.js";

/** @typedef {import("../../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../../cluster/addresses.js").Addresses} Addresses */
/** @typedef {{plural: string, object: ApiObject, health: string | undefined, completions: string | undefined}} Application */
/** @typedef {{plural: string, kind: string, applications: Application[], isCut: boolean}} KindList */

const KINDS = [
  { api: "apis/apps/v1", plural: "deployments", kind: "Deployment" },
  { api: "apis/apps/v1", plural: "statefulsets", kind: "StatefulSet" },
  { api: "apis/apps/v1", plural: "daemonsets", kind: "DaemonSet" },
  { api: "apis/batch/v1", plural: "cronjobs", kind: "CronJob" },
  { api: "apis/batch/v1", plural: "jobs", kind: "Job" },
];

/** Of each kind. Its own list has the others. */
const OBJECTS_MAX = 50;

/** The workload's page has the others. */
const ADDRESSES_MAX = 3;

/**
 * The card is hidden if the user may list no kind of workload.
 * @param {string} namespace empty for all namespaces
 * @param {AbortSignal} signal
 */
export function applicationsCard(namespace, signal) {
  const body = h("div", null, loading());
  const element = card("Applications", body);
  element.classList.add("applications");
  const readAddresses = addressReader(namespace, signal);
  poll(signal, async () => {
    try {
      const reads = Promise.all(KINDS.map((kind) => readKind(kind, namespace, signal)));
      const [lists, addresses] = await Promise.all([reads, readAddresses()]);
      const allowed = lists.filter((list) => list !== null);
      element.hidden = allowed.length === 0;
      update(body, applicationTable(allowed, addresses, namespace));
      return true;
    } catch (error) {
      update(body, errorState(error));
      return false;
    }
  });
  return element;
}

/**
 * A view has the health but not the Pods' labels, which Services select. A Table has both.
 * @param {(typeof KINDS)[number]} kind
 * @param {string} namespace
 * @param {AbortSignal} signal
 * @returns {Promise<KindList | null>}
 */
async function readKind({ api, plural, kind }, namespace, signal) {
  const list = { api, plural, namespace, limit: OBJECTS_MAX, includeObject: "Object" };
  const page = await listIfAllowed(list, { accept: TABLE, signal });
  if (!page) return null;

  const healthAt = page.columnDefinitions.findIndex(isHealthColumn);
  const completionsAt = page.columnDefinitions.findIndex(
    (/** @type {{name: string}} */ { name }) => name === "Completions",
  );
  /** @type {{cells: string[], object: ApiObject}[]} */
  const rows = page.rows ?? [];
  const applications = rows
    .filter(
      ({ object }) => !object.metadata.ownerReferences?.some(({ kind }) => kind === "CronJob"),
    )
    .map(({ cells, object }) => ({
      plural,
      object,
      health: cells[healthAt],
      completions: cells[completionsAt],
    }));
  return { plural, kind, applications, isCut: Boolean(page.metadata?.continue) };
}

/**
 * @param {KindList[]} lists
 * @param {Addresses} addresses
 * @param {string} namespace
 */
function applicationTable(lists, addresses, namespace) {
  // Not by health: a row would then move whenever a Pod restarts.
  const place = (/** @type {Application} */ { object: { metadata } }) =>
    `${metadata.namespace} ${metadata.name}`;
  const all = lists
    .flatMap(({ applications }) => applications)
    .sort((a, b) => place(a).localeCompare(place(b), "en", { numeric: true }));
  if (all.length === 0) {
    const apply = h("a", { href: link(["apply"], { namespace }) }, "Apply a manifest");
    return emptyState("No applications", apply, " to create one.");
  }

  const rows = all.map(({ plural, object, health, completions }) => [
    nameCell(plural, object, namespace),
    health ? healthBadge(health) : badge(object.spec.suspend ? "Suspended" : "Scheduled"),
    completions ? jobProgress(completions) : replicas(object),
    object.kind,
    addressCell(addressesOf(object, addresses)),
  ]);
  const keys = all.map(({ object }) => object.metadata.uid);
  const more = lists
    .filter(({ isCut }) => isCut)
    .map(({ plural, kind }) => h("a", { href: listLink(plural, { namespace }) }, `More ${kind}s`));
  return [
    table("Applications", ["Name", "Health", "Replicas", "Kind", "Addresses"], rows, keys),
    more.length > 0 && h("div", { class: "row" }, more),
  ];
}

/**
 * @param {string} plural
 * @param {ApiObject} workload
 * @param {string} shownNamespace
 */
function nameCell(plural, { metadata: { namespace, name } }, shownNamespace) {
  const label = shownNamespace ? name : `${namespace}/${name}`;
  return h("a", { href: objectLink(plural, namespace, name), title: label }, text(label));
}

/** @param {string} completions as in `stoa get jobs`, which counts only the indexes that a Job runs */
function jobProgress(completions) {
  return `${completions.replace(/^(\d+)\/(\d+).*/, "$1 of $2")} complete`;
}

/** @param {ApiObject} workload */
function replicas({ kind, spec, status = {} }) {
  if (kind === "CronJob") return count(status.active?.length ?? 0, "active Job");
  if (kind === "DaemonSet")
    return `${status.numberReady ?? 0} of ${status.desiredNumberScheduled ?? 0} ready`;
  return `${status.readyReplicas ?? 0} of ${spec.replicas ?? 1} ready`;
}

/** @param {Addresses} addresses */
function addressCell({ services, routes }) {
  const serviceLinks = services.flatMap((service) => {
    const href = objectLink("services", service.metadata.namespace, service.metadata.name);
    return serviceAddresses(service).map((address) => h("a", { href }, text(address)));
  });
  const links = [...routes.map(routeLink), ...serviceLinks];
  if (links.length === 0) return h("span", { class: "muted" }, "–");
  const others = links.splice(ADDRESSES_MAX).length;
  return h("div", { class: "row" }, links, others > 0 && `and ${others} more`);
}
