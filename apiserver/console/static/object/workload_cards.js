// What a workload's Pods use now, and the Services and Ingresses that lead to them.

import { poll } from "../api/poll.js";
import { ApiError, get } from "../api.js";
import { addressesOf, addressReader, serviceAddresses } from "../cluster/addresses.js";
import { podSelector } from "../cluster/rollout.js";
import { watchObjects } from "../cluster/watch.js";
import { routeLink } from "../components/route_link.js";
import { h, text, update } from "../dom.js";
import { count, parseQuantity, quantity } from "../format.js";
import { query } from "../router.js";
import { bar, card, errorState, loading, table } from "../widgets.js";
import { to } from "./facts.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../types/objects.js").LiveObject} LiveObject */
/** @typedef {{metadata: {name: string}, containers: {name: string, usage: Record<string, string>}[]}} PodMetrics */
/** @typedef {{usage: Record<string, string>, resources: any}[]} MeasuredPod its containers */

/**
 * The card is hidden if the user may not read the metrics of Pods.
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function workloadUsageCard(live, signal) {
  const content = h("div", null, loading());
  const element = card("Usage", content);
  const { namespace } = live.object.metadata;
  const selectors = { labelSelector: podSelector(live.object) };
  /** @type {PodMetrics[] | undefined} */
  let metrics;
  /** @type {Map<string, any>} */
  let specs = new Map();
  const render = () => {
    // Only a Pod's own spec has the defaults of its namespace, and the amounts of an older revision.
    const specOf = (/** @type {PodMetrics} */ pod) =>
      specs.get(pod.metadata.name) ?? live.object.spec.template.spec;
    if (metrics)
      update(content, usageMeters(metrics.map((pod) => withResources(pod, specOf(pod)))));
  };
  const onPods = (/** @type {ApiObject[]} */ pods) => {
    specs = new Map(pods.map(({ metadata, spec }) => [metadata.name, spec]));
    render();
  };
  // The template is the next best source, so a refusal is not reported.
  watchObjects(`/api/v1/namespaces/${namespace}/pods`, selectors, signal, onPods, () => {});
  poll(signal, async () => {
    try {
      const path = `/apis/metrics.k8s.io/v1beta1/namespaces/${namespace}/pods${query(selectors)}`;
      metrics = (await get(path, signal)).items;
      render();
      return true;
    } catch (error) {
      metrics = undefined;
      element.hidden = error instanceof ApiError && error.code === 403;
      update(content, errorState(error));
      return false;
    }
  });
  return element;
}

/**
 * @param {PodMetrics} metrics
 * @param {any} spec of the Pod
 * @returns {MeasuredPod}
 */
function withResources(metrics, { containers, initContainers = [] }) {
  const all = [...containers, ...initContainers];
  return metrics.containers.map(({ name, usage }) => ({
    usage,
    resources: all.find((container) => container.name === name)?.resources,
  }));
}

/**
 * It has the same height before the first measurement.
 * @param {MeasuredPod[]} pods
 */
function usageMeters(pods) {
  const meters = [usageMeter("CPU", "cpu", pods), usageMeter("Memory", "memory", pods)];
  return h("div", { class: "meters" }, meters);
}

/**
 * The use of one resource, against its limit or else its request.
 * @param {string} label
 * @param {string} resource
 * @param {MeasuredPod[]} pods
 */
function usageMeter(label, resource, pods) {
  const measured = pods.flat();
  const used = measured.reduce((sum, { usage }) => sum + parseQuantity(usage[resource]), 0);
  // One container without a limit leaves the sum without one, and likewise for a request.
  const total = (/** @type {"requests" | "limits"} */ field) => {
    const amounts = measured.map(({ resources }) => parseQuantity(resources?.[field]?.[resource]));
    return amounts.includes(0) ? 0 : amounts.reduce((sum, amount) => sum + amount, 0);
  };
  const requested = total("requests");
  const limit = total("limits");

  const notes = [
    pods.length > 0 ? count(pods.length, "Pod") : "No Pod has been measured",
    requested > 0 && `request ${quantity(resource, requested)}`,
    limit > 0 && `limit ${quantity(resource, limit)}`,
  ];
  // Below a thousandth of a core, the digits are noise.
  const amount = pods.length > 0 ? quantity(resource, Math.round(used * 1000) / 1000) : "–";
  const scale = limit || requested;
  return h(
    "div",
    null,
    h(
      "div",
      { class: "row" },
      h("span", { class: "muted" }, label),
      h("strong", { class: "push" }, amount),
    ),
    h("div", { class: scale === 0 && "invisible" }, bar(used / scale, label)),
    h("p", { class: "muted" }, notes.filter(Boolean).join(" · ")),
  );
}

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function networkCard(live, signal) {
  const content = h("div", null, loading());
  const readAddresses = addressReader(live.object.metadata.namespace ?? "", signal);
  poll(signal, async () => {
    try {
      const all = await readAddresses();
      update(content, networkTable(addressesOf(live.object, all)));
      return true;
    } catch (error) {
      update(content, errorState(error));
      return false;
    }
  });
  return card("Services and Ingresses", content);
}

/** @param {import("../cluster/addresses.js").Addresses} addresses */
function networkTable({ services, routes }) {
  if (services.length === 0)
    return h("p", { class: "muted" }, "No Service was found that selects its Pods.");
  /** @type {(type: string, object: ApiObject) => import("../dom.js").Child} */
  const name = (type, { metadata }) => to(type, metadata.namespace, metadata.name);
  const rows = [
    ...services.map((service) => [
      "Service",
      name("services", service),
      text(serviceAddresses(service).join(", ")),
    ]),
    ...routes.map((route) => ["Ingress", name("ingresses", route.ingress), routeLink(route)]),
  ];
  const keys = [
    ...services.map(({ metadata }) => metadata.uid),
    ...routes.map(({ ingress, label }) => `${ingress.metadata.uid} ${label}`),
  ];
  return table("Services and Ingresses", ["Kind", "Name", "Address"], rows, keys);
}
