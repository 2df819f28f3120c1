// The fields that the summary of an object shows.

import { isCustom } from "../cluster/discovery.js";
import { isMap, LAST_APPLIED } from "../cluster/merge.js";
import { podSelector, ROLLOUT_TYPES } from "../cluster/rollout.js";
import { asString, h, text } from "../dom.js";
import { dateTime, percent, quantity, withLocalTimes, withoutEscapes } from "../format.js";
import { listLink, objectLink, referenceLink } from "../router.js";
import { since } from "../widgets.js";
import { attemptNumber } from "./containers.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */
/** @typedef {import("../cluster/discovery.js").ResourceType} ResourceType */
/** @typedef {Record<string, import("../dom.js").Child>} Facts an empty one is not shown */

/** A nested field is cut at this many entries, and each at this many characters. */
const ENTRIES_MAX = 50;
const ENTRY_CHARS_MAX = 300;

/** What is worth seeing first, by type. @type {Record<string, (object: ApiObject) => Facts>} */
const FACTS = {
  "tasks.stoa.dev": ({ metadata: { namespace, name }, spec, status = {} }) => ({
    Reason: reasonOf(status),
    Pod: spec.pod && to("pods", namespace, name),
    Framework: to("frameworks", namespace, spec.framework),
    Pool: to("resourcepools", null, spec.pool),
    Agent: to("agents", null, status.agent),
    Command: spec.command && h("code", null, text(spec.command.map(shellWord).join(" "))),
    Image: plain(spec.image),
    Requests: amounts(spec.resources),
    Limits: amounts(spec.limits),
    Priority: plain(spec.priority),
    CPUs: status.process?.revocable && "revocable, at idle priority",
    Attempt: plain(attemptNumber(status.attempt)),
    "Exit code": plain(status.exitCode),
    Address: plain(status.address),
  }),
  pods: ({ metadata: { namespace, name }, spec, status = {} }) => ({
    Reason: reasonOf(status),
    Task: to("tasks", namespace, name),
    Agent: to("agents", null, spec.nodeName),
    Address: plain(status.podIP),
    "Service account": to("serviceaccounts", namespace, spec.serviceAccountName),
    "Restart policy": plain(spec.restartPolicy),
    "QoS class": plain(status.qosClass),
  }),
  "agents.stoa.dev": ({ spec = {}, status = {} }) => ({
    Address: plain(status.address),
    Allocatable: amounts(status.allocatable),
    Revocable: amounts(status.revocable),
    Group: to("agentgroups", null, spec.group?.name),
    Attributes: pairs(spec.attributes),
    Host: plain(Object.values(status.host ?? {}).join(", ")),
    Version: plain(status.version),
  }),
  "agentgroups.stoa.dev": ({ metadata, spec, status = {} }) => ({
    ...scalars(spec),
    Resources: amounts(spec.template.resources),
    Attributes: pairs(spec.template.attributes),
    Provisioner: plain(status.provisioner?.holder),
    Agents: h(
      "a",
      {
        href: listLink("agents.stoa.dev", {
          labelSelector: `stoa.dev/agent-group=${metadata.name}`,
        }),
      },
      `${status.ready ?? 0} ready, ${status.starting ?? 0} starting, ${status.stopping ?? 0} stopping`,
    ),
  }),
  "resourcepools.stoa.dev": ({ spec = {}, status = {} }) => ({
    ...scalars(spec),
    Guarantee: amounts(spec.quota?.guarantees),
    Limit: amounts(spec.quota?.limits),
    Allocated: amounts(status.allocated),
    "Of that, offered": amounts(status.offered),
    Share: percent(Number(status.dominantShare ?? 0)),
    Tasks: taskCounts(status),
  }),
  "frameworks.stoa.dev": ({ spec = {}, status = {} }) => ({
    ...scalars(spec),
    Pool: to("resourcepools", null, spec.pool),
    Allocated: amounts(status.used),
    Tasks: taskCounts(status),
  }),
  "reservations.stoa.dev": ({ spec, status = {} }) => ({
    ...scalars(spec),
    Pool: to("resourcepools", null, spec.pool),
    Resources: amounts(spec.resources),
    Agents: status.agents?.map((/** @type {string} */ agent) => to("agents", null, agent)),
  }),
  "offers.stoa.dev": ({ metadata, spec }) => ({
    ...scalars(spec),
    Framework: to("frameworks", metadata.namespace, spec.framework),
    Pool: to("resourcepools", null, spec.pool),
    Agent: to("agents", null, spec.agent),
    Resources: amounts(spec.resources),
  }),
  persistentvolumeclaims: ({ spec, status = {} }) => ({
    PersistentVolume: to("persistentvolumes", null, spec.volumeName),
    Class: to("storageclasses", null, spec.storageClassName),
    Requested: plain(spec.resources?.requests?.storage),
    Capacity: plain(status.capacity?.storage),
    "Access modes": spec.accessModes?.map(chip),
  }),
  persistentvolumes: ({ spec }) => ({
    Claim: to("persistentvolumeclaims", spec.claimRef?.namespace, spec.claimRef?.name),
    Class: to("storageclasses", null, spec.storageClassName),
    Capacity: plain(spec.capacity?.storage),
    "Access modes": spec.accessModes?.map(chip),
    "Reclaim policy": plain(spec.persistentVolumeReclaimPolicy),
    Source: nested(spec.csi ?? spec.local ?? spec.hostPath ?? {}),
  }),
  "ingresses.networking.k8s.io": ({ metadata, spec = {} }) => ({
    Class: plain(spec.ingressClassName),
    Certificates: spec.tls?.map((/** @type {any} */ one) =>
      to("secrets", metadata.namespace, one.secretName),
    ),
  }),
  services: ({ spec }) => ({
    Type: plain(spec.type),
    Address: plain(spec.externalName ?? spec.clusterIP),
    Ports: spec.ports?.map((/** @type {any} */ one) =>
      chip(`${one.port}/${one.protocol} → ${one.targetPort}`),
    ),
    Selector: pairs(spec.selector),
  }),
};

/**
 * The fields of an object as a description list.
 * @param {ResourceType} type
 * @param {ApiObject} object
 */
export function factList(type, object) {
  const {
    namespace,
    labels = {},
    annotations = {},
    ownerReferences,
    creationTimestamp,
  } = object.metadata;
  // The last applied configuration is long, and has a Secret's values.
  const { [LAST_APPLIED]: _hidden, ...notes } = annotations;
  const label = (/** @type {string} */ labelSelector) =>
    h(
      "a",
      { class: "chip", href: listLink(type.id, { namespace, labelSelector }) },
      text(labelSelector),
    );
  /** @type {Facts} */
  const facts = {
    ...(FACTS[type.id]?.(object) ?? otherFacts(type, object)),
    Owners: ownerReferences?.map((owner) =>
      h("a", { href: referenceLink({ ...owner, namespace }) }, text(`${owner.kind} ${owner.name}`)),
    ),
    Created: h("span", null, `${dateTime(creationTimestamp)} (`, since(creationTimestamp), " ago)"),
    Labels: Object.entries(labels).map((pair) => label(pair.join("="))),
    Annotations: pairs(notes),
  };
  return descriptionList(facts);
}

/** @param {Facts} facts */
export function descriptionList(facts) {
  const shown = Object.entries(facts).filter(([, value]) =>
    Array.isArray(value) ? value.length > 0 : value,
  );
  return h(
    "dl",
    { class: "facts" },
    shown.map(([name, value]) =>
      h("div", { key: name }, h("dt", null, name), h("dd", null, value)),
    ),
  );
}

/** @param {Record<string, string> | undefined} resources */
export function amounts(resources) {
  return Object.entries(resources ?? {}).map(([name, value]) =>
    chip(`${name}: ${quantity(name, value)}`),
  );
}

/**
 * @param {ResourceType} type
 * @param {ApiObject} object
 * @returns {Facts}
 */
function otherFacts(type, object) {
  const { apiVersion: _version, kind: _kind, metadata: _metadata, spec, status, ...rest } = object;
  // The other kinds' nested fields are templates and data, which have cards of their own.
  if (isCustom(type) || type.group.endsWith(".k8s.io"))
    return { ...allFields(rest), ...scalars(status), ...allFields(spec) };
  if (!ROLLOUT_TYPES.includes(type.id))
    return { ...scalars(rest), ...scalars(status), ...scalars(spec) };
  return {
    Strategy: plain((spec.strategy ?? spec.updateStrategy)?.type),
    Selector: chip(podSelector(object)),
    ...scalars(spec),
  };
}

/**
 * The fields that are neither maps nor lists.
 * @param {unknown} fields
 */
function scalars(fields) {
  const entries = Object.entries(isMap(fields) ? fields : {});
  return allFields(Object.fromEntries(entries.filter(([, value]) => typeof value !== "object")));
}

/**
 * All fields, with `minReadySeconds` as "Min ready seconds".
 * @param {unknown} fields
 * @returns {Facts}
 */
function allFields(fields) {
  const words = (/** @type {string} */ key) =>
    key
      .replace(/(?<=[a-z])[A-Z](?=[a-z])/g, (letter) => ` ${letter.toLowerCase()}`)
      .replace(/^./, (letter) => letter.toUpperCase());
  const shown = (/** @type {unknown} */ value) =>
    value && typeof value === "object" ? nested(value) : plain(value ?? "");
  const entries = Object.entries(isMap(fields) ? fields : {});
  return Object.fromEntries(entries.map(([key, value]) => [words(key), shown(value)]));
}

/** @param {object} value a list or a map */
function nested(value) {
  const all = entryTexts(value);
  const cut = (/** @type {string} */ entry) =>
    entry.length > ENTRY_CHARS_MAX ? `${entry.slice(0, ENTRY_CHARS_MAX)}…` : entry;
  const more = all.length > ENTRIES_MAX ? [`and ${all.length - ENTRIES_MAX} more in the YAML`] : [];
  return [...all.slice(0, ENTRIES_MAX).map((entry) => chip(cut(entry))), ...more];
}

/**
 * Each entry of a list or a map on one line, much as in YAML's flow style.
 * @param {object} value
 * @returns {string[]}
 */
function entryTexts(value) {
  const flow = (/** @type {unknown} */ inner) => {
    if (!inner || typeof inner !== "object") return asString(inner) || JSON.stringify(inner);
    const entries = entryTexts(inner).join(", ");
    return Array.isArray(inner) ? `[${entries}]` : `{${entries}}`;
  };
  return Array.isArray(value)
    ? value.map(flow)
    : Object.entries(value).map(([key, inner]) => `${key}: ${flow(inner)}`);
}

/**
 * A link to an object, or nothing without a name.
 * @param {string} type
 * @param {string | null | undefined} namespace
 * @param {string | undefined} name
 */
export function to(type, namespace, name) {
  return name && h("a", { href: objectLink(type, namespace, name) }, text(name));
}

/** @param {{reason?: string, message?: string}} status */
function reasonOf({ reason, message }) {
  return plain(withLocalTimes(withoutEscapes([reason, message].filter(Boolean).join(": "))));
}

/** @param {unknown} value */
function plain(value) {
  return value !== undefined && value !== "" && text(value);
}

/** @param {string} value */
export function chip(value) {
  return h("span", { class: "chip" }, text(value));
}

/** @param {Record<string, string> | undefined} map */
function pairs(map) {
  return Object.entries(map ?? {}).map((pair) => chip(pair.join("=")));
}

/** @param {{running?: number, waiting?: number}} status */
function taskCounts({ running = 0, waiting = 0 }) {
  return `${running} running, ${waiting} waiting`;
}

/** @param {string} word */
export function shellWord(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
