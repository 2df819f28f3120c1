// Applies objects as `stoa apply` does (cli/src/apply), so that the two can be used in turn.

import { ApiError, get, request } from "../api.js";
import { query } from "../router.js";
import { typeOf } from "./discovery.js";
import { rejectRoundedIntegers } from "./manifests.js";
import { isEqual, LAST_APPLIED } from "./merge.js";
import { objectPath, pathOf } from "./paths.js";

/** @typedef {{namespace: string, dryRun: boolean, onWarning: (warning: string) => void}} ApplyOptions */

/** The media type of a manifest that the server merges as `kubectl apply` does. */
const THREE_WAY_MERGE = "application/vnd.stoa.three-way-merge+json";

/** The limit of an object's annotations. */
const ANNOTATION_BYTES_MAX = 256 * 1024;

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
  const path = objectPath(type, namespace, name);
  const live = await get(path).catch((error) =>
    error.code === 404 ? null : Promise.reject(error),
  );
  const { method, params, ...content } = planWrite(object, live);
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
  const isSame = isEqual(withoutStatus(stored), withoutStatus(live));
  return { outcome: isSame ? "unchanged" : "configured", namespace };
}

/**
 * Returns the request that makes `live` match `object`.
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
  const last = live?.metadata.annotations?.[LAST_APPLIED];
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
  return { method: "PATCH", params: {}, contentType: THREE_WAY_MERGE, body: object };
}

/**
 * Blanks what a concurrent write of the status changes.
 * @param {any} object
 */
function withoutStatus(object) {
  const metadata = { ...object.metadata, resourceVersion: null, managedFields: null };
  return { ...object, metadata, status: null };
}
