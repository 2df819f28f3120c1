// What the signed-in user may do. `may` decides what the console offers, from her cached rules.
// `denial` asks the server just before an action. The server alone enforces either.

import { onSessionChange, request } from "../api.js";
import { FOREVER } from "../lifetime.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */
/** @typedef {{verbs: string[], apiGroups?: string[], resources: string[], resourceNames?: string[]}} Rule */

/**
 * `resource` is another one of the object's group, in its namespace.
 * @typedef {{verb: string, subresource?: string, resource?: string}} Permission
 */

/**
 * `resource` is `PLURAL[.GROUP][/SUBRESOURCE]`. Without a `namespace`, it is at the cluster scope.
 * @typedef {[verb: string, resource: string, namespace?: string | undefined, name?: string | undefined]} Access
 */

/** @type {Permission} */
export const EXEC = { verb: "create", subresource: "exec" };

const REVIEWS = "/apis/authorization.k8s.io/v1";

/** A review needs a namespace. None can have this name, so it returns the cluster-wide rules. */
const NO_NAMESPACE = "*";

/** Roles seldom change, and a reload of the page reads them at once. */
const RULES_LIFETIME_MS = 30_000;

/** Stands in for rules that are unknown. The server then refuses the request, with the reason. */
const EVERYTHING = [{ verbs: ["*"], apiGroups: ["*"], resources: ["*"] }];

/** A fixed rule lets a tenant get its own pool. Only a review of that request shows it. */
const POOLS = "resourcepools.stoa.dev";

/**
 * By namespace, "" for the cluster, or by {@link poolKey}.
 * @type {Map<string, {rules?: Rule[], loaded: Promise<void>, expiresAt: number}>}
 */
const cache = new Map();
const events = new EventTarget();

onSessionChange(() => cache.clear(), FOREVER);

/**
 * Returns true if the cached rules allow a request. Those of the page's namespace are cached.
 * @param {Access} access
 */
export function may(...[verb, resource, namespace = "", name = ""]) {
  const wanted = attributesOf(verb, resource, namespace, name);
  const keys = ["", resource === POOLS ? poolKey(name) : namespace];
  return keys.some((key) => cache.get(key)?.rules?.some((rule) => allows(rule, wanted)));
}

/**
 * Like {@link may}, for any namespace: it first reads the rules that it lacks.
 * @param {Access} access
 */
export async function mayAfterReview(...access) {
  if (may(...access)) return true;
  const [, resource, namespace = "", name] = access;
  if (resource === POOLS && name) await load(poolKey(name), () => readPoolRules(name));
  else await loadRules(namespace);
  return may(...access);
}

/**
 * {@link may} for a permission on an object.
 * @param {{type: LiveObject["type"], object: {metadata: {namespace?: string, name: string}}}} live
 * @param {Permission} permission
 */
export function isPermitted(live, permission) {
  return may(...accessTo(live, permission));
}

/**
 * Returns why the user lacks a permission on an object, or "" if they have it.
 * @param {LiveObject} live
 * @param {Permission} permission
 */
export async function denial(live, permission) {
  const access = accessTo(live, permission);
  // Without a review, the request itself will be refused with the reason.
  const status = await reviewAccess(...access).catch(() => null);
  if (!status || status.allowed) return "";
  const [verb, resource, namespace] = access;
  const where = namespace ? `in the namespace "${namespace}"` : "at the cluster scope";
  const reason = status.reason || "no role that is bound to you allows it";
  return `Forbidden: you cannot ${verb} ${resource} ${where}: ${reason}.`;
}

/**
 * Caches the rules of a namespace. Expired ones stay in use while it reads them again.
 * @param {string} namespace empty for the cluster
 */
export function loadRules(namespace) {
  return load(namespace, async () => {
    const body = { spec: { namespace: namespace || NO_NAMESPACE } };
    const { status } = await request("POST", `${REVIEWS}/selfsubjectrulesreviews`, { body });
    return status.incomplete ? EVERYTHING : (status.resourceRules ?? []);
  });
}

/**
 * Calls `listener` when the cached rules have changed.
 * @param {() => void} listener
 * @param {AbortSignal} signal
 */
export function onRulesChange(listener, signal) {
  events.addEventListener("change", listener, { signal });
}

/**
 * @param {string} key
 * @param {() => Promise<Rule[]>} read
 */
async function load(key, read) {
  const entry = cache.get(key) ?? { loaded: Promise.resolve(), expiresAt: 0 };
  cache.set(key, entry);
  const refresh = async () => {
    const rules = await read().catch(() => {
      entry.expiresAt = 0;
      return entry.rules ?? EVERYTHING;
    });
    if (JSON.stringify(rules) === JSON.stringify(entry.rules)) return;
    entry.rules = rules;
    events.dispatchEvent(new Event("change"));
  };
  if (entry.expiresAt <= Date.now()) {
    entry.expiresAt = Date.now() + RULES_LIFETIME_MS;
    entry.loaded = refresh();
  }
  if (!entry.rules) await entry.loaded;
}

/** @param {string} name */
function poolKey(name) {
  return `${POOLS}/${name}`;
}

/**
 * @param {string} name
 * @returns {Promise<Rule[]>}
 */
async function readPoolRules(name) {
  const { allowed } = await reviewAccess("get", POOLS, "", name);
  return allowed ? [{ verbs: ["get"], apiGroups: ["stoa.dev"], resources: ["resourcepools"] }] : [];
}

/**
 * @param {Access} access
 * @returns {Promise<{allowed: boolean, reason?: string}>}
 */
async function reviewAccess(...access) {
  const body = { spec: { resourceAttributes: attributesOf(...access) } };
  return (await request("POST", `${REVIEWS}/selfsubjectaccessreviews`, { body })).status;
}

/**
 * @param {Parameters<typeof isPermitted>[0]} live
 * @param {Permission} permission
 * @returns {Access}
 */
function accessTo({ type, object: { metadata } }, { verb, subresource, resource = type.plural }) {
  const id = type.group ? `${resource}.${type.group}` : resource;
  const name = resource === type.plural ? metadata.name : "";
  return [verb, subresource ? `${id}/${subresource}` : id, metadata.namespace, name];
}

/** @param {Access} access */
function attributesOf(...[verb, path, namespace = "", name = ""]) {
  const [id = "", subresource = ""] = path.split("/");
  const [resource = "", ...group] = id.split(".");
  return { verb, group: group.join("."), resource, subresource, namespace, name };
}

/**
 * Matches as Kubernetes' RBAC does.
 * @param {Rule} rule
 * @param {ReturnType<typeof attributesOf>} wanted
 */
function allows({ verbs, apiGroups = [], resources, resourceNames = [] }, wanted) {
  const { verb, group, resource, subresource, name } = wanted;
  const paths = subresource ? [`${resource}/${subresource}`, `*/${subresource}`] : [resource];
  /** @type {(granted: string[], word: string) => boolean} */
  const has = (granted, word) => granted.includes("*") || granted.includes(word);
  return (
    has(verbs, verb) &&
    has(apiGroups, group) &&
    paths.some((path) => has(resources, path)) &&
    (resourceNames.length === 0 || resourceNames.includes(name))
  );
}
