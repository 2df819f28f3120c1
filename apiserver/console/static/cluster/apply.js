// Applies objects as `stoa apply` does (cli/src/apply), so that the two can be used in turn.

import { ApiError, get, request } from "../api.js";
import { query } from "../router.js";
import { pathOf, typeOf } from "./discovery.js";
import { rejectRoundedIntegers } from "./manifests.js";
import { isEqual, LAST_APPLIED, MERGE_PATCH, threeWayPatch } from "./merge.js";

/** @typedef {import("./manifests.js").ManifestDocument} ManifestDocument */
/** @typedef {{namespace: string, dryRun: boolean, onWarning: (warning: string) => void}} ApplyOptions */

/** Kinds in the order in which they are applied. `*` stands for all others. */
const STAGES = [
  ["Namespace"],
  ["CustomResourceDefinition"],
  "ConfigMap Secret ServiceAccount PriorityClass RuntimeClass StorageClass ResourcePool".split(" "),
  ["Framework", "PersistentVolume"],
  ["Service", "NetworkPolicy", "Reservation", "Volume", "PersistentVolumeClaim"],
  ["*"],
  "Deployment ReplicaSet ReplicationController StatefulSet DaemonSet Job CronJob".split(" "),
  ["HorizontalPodAutoscaler"],
];

/** The limit of an object's annotations. */
const ANNOTATION_BYTES_MAX = 256 * 1024;

/**
 * Sorts documents so that each comes after those that it may need.
 * @param {ManifestDocument[]} documents
 */
export function inApplyOrder(documents) {
  const stageOf = (/** @type {string} */ kind) => STAGES.findIndex((kinds) => kinds.includes(kind));
  const stage = (/** @type {ManifestDocument} */ { object }) =>
    stageOf(stageOf(object.kind) < 0 ? "*" : object.kind);
  return documents.toSorted((a, b) => stage(a) - stage(b));
}

/**
 * Creates or patches one object.
 * @param {any} manifest
 * @param {ApplyOptions} options
 * @returns {Promise<{outcome: "created" | "configured" | "unchanged", namespace: string}>}
 */
export async function applyObject(manifest, { namespace: fallback, dryRun, onWarning }) {
  const type = await typeOf(manifest);
  if (!type) {
    const message = `the server does not recognize kind ${manifest.kind} in ${manifest.apiVersion}`;
    throw new ApiError({ code: 404, message });
  }
  const { name, namespace: given } = manifest.metadata ?? {};
  if (!name) throw new Error("metadata.name is missing");
  rejectRoundedIntegers(manifest);
  const namespace = type.namespaced ? given || fallback : "";
  const object = {
    ...manifest,
    metadata: { ...manifest.metadata, ...(namespace && { namespace }) },
  };
  const path = pathOf(type, namespace, name);
  const live = await get(path).catch((error) =>
    error.code === 404 ? null : Promise.reject(error),
  );
  const write = planWrite(object, live);
  if (!write) return { outcome: "unchanged", namespace };
  const { method, params, ...content } = write;
  const all = {
    fieldManager: "stoa-apply",
    fieldValidation: "Strict",
    dryRun: dryRun ? "All" : "",
  };
  const target = method === "POST" ? pathOf(type, namespace) : path;
  const stored = await request(method, target + query({ ...all, ...params }), {
    ...content,
    onWarning,
  });
  if (!live) return { outcome: "created", namespace };
  return { outcome: isEqual(stored, live) ? "unchanged" : "configured", namespace };
}

/**
 * Returns the request that makes `live` match `object`, or null if it does.
 * @param {any} object
 * @param {import("../types/objects.js").ApiObject | null} live
 */
function planWrite(object, live) {
  const { [LAST_APPLIED]: _earlier, ...own } = object.metadata.annotations ?? {};
  const withAnnotations = (/** @type {object} */ annotations) => ({
    ...object,
    metadata: { ...object.metadata, annotations },
  });
  const record = withAnnotations(own);
  const annotations = { ...own, [LAST_APPLIED]: `${JSON.stringify(record)}\n` };
  const last = lastApplied(live);
  const isServerSide = live?.metadata.managedFields?.some(
    (entry) => entry.manager === "stoa" && entry.operation === "Apply" && !entry.subresource,
  );
  const size = new Blob(Object.entries({ ...live?.metadata.annotations, ...annotations }).flat())
    .size;
  if ((isServerSide && !last) || size > ANNOTATION_BYTES_MAX) {
    const params = { fieldManager: "stoa", force: "true" };
    return { method: "PATCH", params, contentType: "application/apply-patch+yaml", body: object };
  }
  if (!live) return { method: "POST", params: {}, body: withAnnotations(annotations) };
  // Another client may have written the same record in another key order.
  if (isEqual(last, record)) annotations[LAST_APPLIED] = live.metadata.annotations?.[LAST_APPLIED];
  const patch = threeWayPatch(last, live, withAnnotations(annotations));
  for (const strategy of live.apiVersion === "apps/v1"
    ? [patch.spec?.strategy, patch.spec?.updateStrategy]
    : []) {
    // The defaults of a rolling update must go, although no manifest has named them.
    if (["Recreate", "OnDelete"].includes(strategy?.type)) strategy.rollingUpdate ??= null;
  }
  if (Object.keys(patch).length === 0) return null;
  return { method: "PATCH", params: {}, contentType: MERGE_PATCH, body: patch };
}

/** @param {import("../types/objects.js").ApiObject | null} live */
function lastApplied(live) {
  try {
    return JSON.parse(live?.metadata.annotations?.[LAST_APPLIED] ?? "null");
  } catch {
    return null;
  }
}
