// Applies objects as `stoa apply` does (cli/src/apply), so that the two can be used in turn.

import { ApiError, request } from "../api.js";
import { query } from "../router.js";
import { typeOf } from "./discovery.js";
import { agreesWith, desiredState, guardedWrite, readIfExists } from "./guard.js";
import { rejectRoundedIntegers } from "./manifests.js";
import { isEqual, LAST_APPLIED } from "./merge.js";
import { objectPath, pathOf } from "./paths.js";

/** @typedef {import("../types/objects.js").ApiObject} ApiObject */

/** The objects that a dry run has found, by their paths; null for a missing one. @typedef {Map<string, ApiObject | null>} SeenObjects */

/**
 * @typedef {object} ApplyOptions
 * @property {string} namespace for an object that has none
 * @property {boolean} dryRun
 * @property {SeenObjects} seen a dry run adds to it, and the real run is guarded by it
 * @property {(warning: string) => void} onWarning
 */

/**
 * @typedef {object} Applied
 * @property {"created" | "configured" | "unchanged"} outcome
 * @property {string} namespace
 * @property {{before: ApiObject, after: ApiObject}} [change] of a configured object
 */

/** The media type of a manifest that the server merges as `kubectl apply` does. */
const THREE_WAY_MERGE = "application/vnd.stoa.three-way-merge+json";

/** The limit of an object's annotations. */
const ANNOTATION_BYTES_MAX = 256 * 1024;

/**
 * Creates or patches one object. Throws a `ChangedError` if it has changed since the dry run.
 * @param {any} manifest
 * @param {ApplyOptions} options
 * @returns {Promise<Applied>}
 */
export async function applyObject(manifest, { namespace: fallback, dryRun, seen, onWarning }) {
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
  const target = { type, namespace, name };

  /** @type {(live: ApiObject | null, resourceVersion?: string) => Promise<Applied>} */
  const write = async (live, resourceVersion) => {
    const options = { dryRun, resourceVersion, onWarning };
    const stored = await send(target, planWrite(object, live), options);
    if (!live) return { outcome: "created", namespace };
    if (isEqual(withoutStatus(stored), withoutStatus(live)))
      return { outcome: "unchanged", namespace };
    return { outcome: "configured", namespace, change: { before: live, after: stored } };
  };
  const reviewed = !dryRun && seen.get(path);
  if (reviewed) {
    // A file may have the same object again, and its own change is no conflict.
    seen.delete(path);
    return guardedWrite(path, reviewed, agreesWith(reviewed, desiredState), (current) =>
      write(current.object, current.preconditions.resourceVersion),
    );
  }
  const live = await readIfExists(path);
  if (dryRun) seen.set(path, live);
  return write(live);
}

/**
 * Returns the objects that somebody has changed, created or deleted since the dry run.
 * @param {SeenObjects} seen
 */
export async function changesSince(seen) {
  const changes = [];
  for (const [path, before] of seen) {
    const current = await readIfExists(path);
    const isSameObject = before?.metadata.uid === current?.metadata.uid;
    const isEdited = before && current && !agreesWith(before, desiredState)(current);
    if (!isSameObject || isEdited) changes.push({ seen: before, current });
  }
  return changes;
}

/**
 * Returns the object as it is stored.
 * @param {{type: import("./discovery.js").ResourceType, namespace: string, name: string}} target
 * @param {ReturnType<typeof planWrite>} plan
 * @param {{dryRun: boolean, resourceVersion: string | undefined, onWarning: ApplyOptions["onWarning"]}} options
 */
async function send({ type, namespace, name }, plan, { dryRun, resourceVersion, onWarning }) {
  const { method, params, ...content } = plan;
  const search = query({
    fieldManager: "stoa-apply",
    fieldValidation: "Strict",
    dryRun: dryRun ? "All" : "",
    ...params,
  });
  const path = method === "POST" ? pathOf(type, namespace) : objectPath(type, namespace, name);
  const sendAlone = () => request(method, path + search, { ...content, onWarning });
  if (!resourceVersion) return sendAlone();

  // A `resourceVersion` in the manifest would be recorded as applied, so a transaction requires it.
  const place = { apiVersion: type.apiVersion, resource: type.plural, namespace, name };
  const verb = content.contentType === THREE_WAY_MERGE ? "threeWayMerge" : "serverSideApply";
  const body = {
    apiVersion: "stoa.dev/v1",
    kind: "Transaction",
    requestId: crypto.randomUUID(),
    guards: [{ exists: [place, resourceVersion] }],
    operations: [{ ...place, verb, body: content.body }],
  };
  try {
    const result = await request("POST", `/apis/stoa.dev/v1/transactions${search}`, { body });
    for (const warning of result.warnings ?? []) onWarning(warning);
    return result.results[0];
  } catch (error) {
    // The kinds of an extension server cannot be in a transaction.
    if (error instanceof ApiError && error.code === 404) return sendAlone();
    throw error;
  }
}

/**
 * Returns the request that makes `live` match `object`.
 * @param {any} object
 * @param {ApiObject | null} live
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
