// The rules of an Ingress, and the URLs at which they are served.

import { get } from "../api.js";
import { query } from "../router.js";
import { may } from "./access.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {{host?: string, path?: string, pathType?: string, backend: any}} IngressRule */
/** @typedef {{http?: number, https?: number}} IngressPorts a scheme without one is not served */

/** @type {IngressPorts} */
export const DEFAULT_PORTS = { http: 80, https: 443 };

/**
 * One rule for each path, and one for the default backend.
 * @param {ApiObject} ingress
 * @returns {IngressRule[]}
 */
export function rulesOf({ spec: { rules = [], defaultBackend } = {} }) {
  const paths = rules.flatMap((/** @type {any} */ { host, http }) =>
    (http?.paths ?? []).map((/** @type {object} */ path) => ({ ...path, host })),
  );
  return defaultBackend ? [...paths, { pathType: "Default", backend: defaultBackend }] : paths;
}

/**
 * The first address that its controller has reported, or an empty string.
 * @param {ApiObject} ingress
 * @returns {string}
 */
export function addressOf({ status }) {
  const [{ ip, hostname } = {}] = status?.loadBalancer?.ingress ?? [];
  return (ip?.includes(":") ? `[${ip}]` : ip) ?? hostname ?? "";
}

/**
 * Returns true if the agents serve it, and no other controller.
 * @param {ApiObject} ingress
 */
export function isBuiltin({ metadata: { annotations = {} }, spec }) {
  const name = annotations["kubernetes.io/ingress.class"] ?? spec?.ingressClassName ?? "stoa";
  return name === "stoa" || name === annotations["stoa.dev/builtin-class"];
}

/**
 * Reads the ports of the agent that serves Ingresses at an address.
 * @param {string} address
 * @param {AbortSignal} signal
 * @returns {Promise<IngressPorts | undefined>}
 */
export async function readAgentPorts(address, signal) {
  if (!may("list", "agents.stoa.dev")) return;
  let next = "";
  do {
    const params = query({ limit: "500", continue: next });
    const page = await get(`/apis/stoa.dev/v1/agents${params}`, signal);
    for (const { status } of page.items) {
      /** @type {string[]} */
      const listeners = status?.ingressListeners ?? [];
      // A listener on 0.0.0.0 is reached at the agent's own address.
      const hosts = [...listeners, status?.address, status?.ip].map((one) => one?.split(":")[0]);
      if (listeners.length > 0 && hosts.includes(address)) return portsOf(listeners);
    }
    next = page.metadata.continue;
  } while (next);
}

/**
 * An agent lists HTTP before HTTPS, but does not state the scheme of a single listener.
 * @param {string[]} listeners as `IP:PORT`
 */
function portsOf(listeners) {
  const [first, second] = listeners.map((one) => Number(one.split(":").at(-1)));
  return !second && first % 1000 === 443 ? { https: first } : { http: first, https: second };
}

/**
 * Returns an HTTP or HTTPS URL that matches the rule. A wildcard host has none.
 * @param {ApiObject} ingress
 * @param {IngressRule} rule
 * @param {IngressPorts} ports
 */
export function urlOf(ingress, { host, path = "", pathType }, ports) {
  const name = host || addressOf(ingress);
  const covers = (/** @type {{hosts?: string[]}} */ { hosts }) =>
    !hosts?.length || hosts.includes(name) || hosts.includes(name.replace(/^[^.]+/, "*"));
  const hasCertificate = host && ingress.spec.tls?.some(covers);
  const scheme = (hasCertificate && ports.https) || !ports.http ? "https" : "http";
  const origin = `${scheme}://${name}:${ports[scheme]}`;
  if (!/^([\w.-]+|\[[\da-f:]+\])$/i.test(name) || !URL.canParse(origin)) return null;
  const url = new URL(origin);
  // Of a regular expression, only the literal start is a path.
  url.pathname = pathType === "ImplementationSpecific" ? path.replace(/\.?[(*+?[$\\].*/, "") : path;
  return url.href;
}
