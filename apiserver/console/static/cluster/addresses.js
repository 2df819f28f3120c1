// The Services that select a workload's Pods, and the Ingress rules that lead to those Services.

import { request } from "../api.js";
import { query } from "../router.js";
import { may } from "./access.js";
import { addressOf, DEFAULT_PORTS, isBuiltin, readAgentPorts, rulesOf, urlOf } from "./ingress.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("./ingress.js").IngressPorts} IngressPorts */

/**
 * A rule of an Ingress. It has no `url` if its host is a wildcard, or if nothing serves it yet.
 * @typedef {{ingress: ApiObject, service: string, label: string, url: string | null}} Route
 */

/** @typedef {{services: ApiObject[], routes: Route[]}} Addresses */

/** The lists are read every few seconds, so only their first page is. */
const OBJECTS_MAX = 500;

/**
 * Returns a function that reads the addresses in a namespace. A forbidden list counts as empty.
 * @param {string} namespace empty for all
 * @param {AbortSignal} signal
 * @returns {() => Promise<Addresses>}
 */
export function addressReader(namespace, signal) {
  /** An agent's ports change only when it restarts. @type {Map<string, Promise<IngressPorts | undefined>>} */
  const agentPorts = new Map();
  const portsOf = async (/** @type {ApiObject} */ ingress) => {
    const address = addressOf(ingress);
    if (!address || !isBuiltin(ingress)) return DEFAULT_PORTS;
    if (!agentPorts.has(address)) {
      agentPorts.set(
        address,
        readAgentPorts(address, signal).catch(() => undefined),
      );
    }
    return (await agentPorts.get(address)) ?? DEFAULT_PORTS;
  };
  /** @type {(api: string, plural: string) => Promise<ApiObject[]>} */
  const read = async (api, plural) =>
    (await listIfAllowed({ api, plural, namespace, limit: OBJECTS_MAX }, { signal }))?.items ?? [];

  return async () => {
    const [services, ingresses] = await Promise.all([
      read("api/v1", "services"),
      read("apis/networking.k8s.io/v1", "ingresses"),
    ]);
    const routes = ingresses.map(async (ingress) => routesOf(ingress, await portsOf(ingress)));
    return { services, routes: (await Promise.all(routes)).flat() };
  };
}

/**
 * Returns the first page of a list, or null if the user may not read it.
 * @param {{api: string, plural: string, namespace: string, limit: number, includeObject?: string}} list
 * @param {{signal: AbortSignal, accept?: string}} options
 */
export async function listIfAllowed({ api, plural, namespace, ...params }, options) {
  const group = api.startsWith("apis/") ? `.${api.split("/")[1]}` : "";
  if (!may("list", plural + group, namespace)) return null;
  const scope = namespace && `namespaces/${encodeURIComponent(namespace)}/`;
  return await request("GET", `/${api}/${scope}${plural}${query(params)}`, options);
}

/**
 * Returns the addresses that lead to a workload's Pods.
 * @param {ApiObject} workload
 * @param {Addresses} all
 * @returns {Addresses}
 */
export function addressesOf({ metadata: { namespace }, spec }, all) {
  const labels = (spec.jobTemplate?.spec ?? spec).template?.metadata?.labels ?? {};
  const services = all.services.filter((service) => {
    const selector = Object.entries(service.spec.selector ?? {});
    const selects = selector.length > 0 && selector.every(([key, value]) => labels[key] === value);
    return selects && service.metadata.namespace === namespace;
  });
  const names = services.map(({ metadata }) => metadata.name);
  const routes = all.routes.filter(
    ({ ingress, service }) => ingress.metadata.namespace === namespace && names.includes(service),
  );
  return { services, routes };
}

/**
 * `HOST:PORT` for each port of a Service: at its load balancer if it has one, or else by its name.
 * @param {ApiObject} service
 * @returns {string[]}
 */
export function serviceAddresses(service) {
  const host = addressOf(service) || service.metadata.name;
  const ports = service.spec.ports?.map((/** @type {any} */ { port }) => `${host}:${port}`);
  return ports?.length > 0 ? [...new Set(ports)] : [host];
}

/**
 * @param {ApiObject} ingress
 * @param {IngressPorts} ports
 * @returns {Route[]}
 */
function routesOf(ingress, ports) {
  return rulesOf(ingress).map((rule) => {
    const url = addressOf(ingress) ? urlOf(ingress, rule, ports) : null;
    const label = url ?? `${rule.host || "*"}${rule.path ?? "/"}`;
    return { ingress, service: rule.backend.service?.name, label, url };
  });
}
