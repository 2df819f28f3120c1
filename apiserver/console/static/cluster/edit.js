// Edits an object as YAML. Like `stoa edit`, it sends only the fields that the user changed. Unlike
// it, a concurrent change is a conflict only if it is to one of those, since a status changes often.

import { ApiError, get, request } from "../api.js";
import { query } from "../router.js";
import { decodeManifests, describeProblem, rejectRoundedIntegers } from "./manifests.js";
import { conflicts, MERGE_PATCH, mergePatch } from "./merge.js";

/**
 * @typedef {object} EditReview
 * @property {Record<string, any>} patch
 * @property {any} live the object against which the patch was tried
 * @property {string} before its YAML
 * @property {string} after the YAML that the dry run returned
 * @property {string[]} conflicts the patched fields that somebody else has changed
 * @property {string[]} warnings
 */

const YAML = "application/yaml";

/** Attempts of a write while other clients keep changing the object. */
const ATTEMPTS_MAX = 5;

/**
 * Returns an object's YAML, without `managedFields`.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export async function readYaml(path, signal) {
  return withoutManagedFields(await request("GET", path, { accept: YAML, signal }));
}

/**
 * Removes a field from YAML in the server's layout: block style, indented by two spaces.
 * @param {string} yaml
 * @param {string[]} path
 * @param {string[]} [replacement] lines to put in its place
 */
export function replaceField(yaml, path, replacement = []) {
  const lines = yaml.split("\n");
  let [start, end] = [-1, lines.length - 1];
  for (const [depth, key] of path.entries()) {
    const indent = "  ".repeat(depth);
    const [from, to] = [start, end];
    start = lines.findIndex(
      (line, at) => at > from && at < to && line.startsWith(`${indent}${key}:`),
    );
    if (start < 0) return yaml;
    const isInside = (/** @type {string} */ line) =>
      line === "" || line.startsWith(`${indent} `) || line.startsWith(`${indent}- `);
    end = start + 1;
    while (end < to && isInside(lines[end])) end++;
  }
  return [...lines.slice(0, start), ...replacement, ...lines.slice(end)].join("\n");
}

/**
 * Tries the changes from `original` to `edited` in a dry run.
 * @param {string} path
 * @param {string} original
 * @param {string} edited
 * @returns {Promise<EditReview>}
 */
export async function reviewEdit(path, original, edited) {
  const [was, is] = await Promise.all([decodeManifests(original), decodeManifests(edited)]);
  // The user is not to blame for what the stored object already has.
  const problems = is.problems.filter(
    (one) =>
      !one.warning &&
      !was.problems.some((old) => old.path === one.path && old.message === one.message),
  );
  if (problems.length > 0) throw new Error(problems.map(describeProblem).join("\n"));
  const [base, wanted] = [was.documents[0]?.object, is.documents[0]?.object];
  if (!base || is.documents.length !== 1) throw new Error("The text must have exactly one object.");
  const patch = mergePatch(base, wanted);
  rejectRoundedIntegers(patch);
  return untilCurrent(async () => {
    const before = await readYaml(path);
    const live = (await decodeManifests(before)).documents[0]?.object;
    /** @type {string[]} */
    const warnings = [];
    const after = await send(path, patch, live, "All", (warning) => warnings.push(warning));
    return { patch, live, before, after, warnings, conflicts: conflicts(patch, base, live) };
  });
}

/**
 * Stores a reviewed edit. Returns false, and stores nothing, if the review is out of date.
 * @param {string} path
 * @param {EditReview} review
 */
export function saveEdit(path, { patch, live: reviewed }) {
  return untilCurrent(async () => {
    const live = await get(path);
    const isSame = live.metadata.uid === reviewed.metadata.uid;
    if (!isSame || conflicts(patch, reviewed, live).length > 0) return false;
    await send(path, patch, live, "");
    return true;
  });
}

/**
 * @param {string} path
 * @param {Record<string, any>} patch
 * @param {import("../types/objects.js").ApiObject} live the patch fails if this is out of date
 * @param {"All" | ""} dryRun
 * @param {(warning: string) => void} [onWarning]
 */
async function send(path, patch, { metadata: { resourceVersion } }, dryRun, onWarning) {
  const body = { ...patch, metadata: { ...patch.metadata, resourceVersion } };
  const params = query({ fieldManager: "stoa-edit", fieldValidation: "Strict", dryRun });
  const options = { body, contentType: MERGE_PATCH, accept: YAML, onWarning };
  return withoutManagedFields(await request("PATCH", path + params, options));
}

/**
 * @template T
 * @param {() => Promise<T>} attempt
 */
async function untilCurrent(attempt) {
  for (let attempts = 1; ; attempts++) {
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof ApiError && error.code === 409) || attempts === ATTEMPTS_MAX)
        throw error;
    }
  }
}

/** @param {string} yaml */
function withoutManagedFields(yaml) {
  return replaceField(yaml, ["metadata", "managedFields"]);
}
