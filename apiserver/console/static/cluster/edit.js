// Edits an object as YAML. Like `stoa edit`, it sends only the fields that the user changed. Unlike
// it, a concurrent change is a conflict only if it is to one of those, since a status changes often.

import { get, request } from "../api.js";
import { query } from "../router.js";
import { guardedWrite } from "./guard.js";
import { decodeManifests, describeProblem, rejectRoundedIntegers } from "./manifests.js";
import { MERGE_PATCH, mergeEdit, mergePatch } from "./merge.js";
import { SchemaCursor } from "./schema.js";

/** @typedef {Pick<import("../types/objects.js").LiveObject, "type" | "path">} EditTarget */

/**
 * @typedef {object} EditReview
 * @property {any} live the object against which the edit was tried
 * @property {any} merged that object with the edit
 * @property {string} before its YAML
 * @property {string} after the YAML that the dry run returned
 * @property {string[]} conflicts the edited fields that somebody else has changed
 * @property {boolean} isReplaced whether the edited object was deleted, and this is another
 * @property {string[]} warnings
 */

const YAML = "application/yaml";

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
 * @param {EditTarget} target
 * @param {string} original
 * @param {string} edited
 * @returns {Promise<EditReview>}
 */
export async function reviewEdit({ type, path }, original, edited) {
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

  const stored = await readYaml(path);
  const live = (await decodeManifests(stored)).documents[0]?.object;
  const { merged, conflicts } = await merge(type, { base, mine: wanted, theirs: live });
  /** @type {string[]} */
  const warnings = [];
  const patch = mergePatch(live, merged);
  const tried = await sendPatch(request, path, patch, "All", (warning) => warnings.push(warning));
  const [before, after] = [stored, tried].map((yaml) => editableYaml(type, yaml));
  const isReplaced = live.metadata.uid !== base.metadata.uid;
  return { live, merged, before, after, conflicts, isReplaced, warnings };
}

/**
 * Stores a reviewed edit. Throws a `ChangedError` if somebody has changed an edited field since.
 * @param {EditTarget} target
 * @param {EditReview} review
 * @param {typeof request} send
 */
export function saveEdit({ type, path }, { live, merged }, send) {
  /** @type {Record<string, any>} */
  let patch = {};
  const mergesCleanly = async (/** @type {object} */ current) => {
    const again = await merge(type, { base: live, mine: merged, theirs: current });
    patch = mergePatch(current, again.merged);
    return again.conflicts.length === 0;
  };
  return guardedWrite(path, live, mergesCleanly, ({ preconditions }) =>
    sendPatch(send, path, { ...patch, metadata: { ...patch.metadata, ...preconditions } }, ""),
  );
}

/**
 * @param {EditTarget["type"]} type
 * @param {import("./merge.js").Versions<any>} versions
 */
async function merge(type, { base, mine, theirs }) {
  // An edit of what only the server writes has no effect, and would conflict with each update.
  const { resourceVersion, generation } = base.metadata;
  const edited = { ...mine, metadata: { ...mine.metadata, resourceVersion, generation } };
  if (type.subresources.includes("status")) edited.status = base.status;

  // A group's schemas can take megabytes, and matter only if both sides have changed a list.
  const versions = { base, mine: edited, theirs };
  const result = mergeEdit(versions, SchemaCursor.UNKNOWN);
  if (result.conflicts.length === 0) return result;
  const document = await get(`/openapi/v3/${type.group ? "apis" : "api"}/${type.apiVersion}`);
  return mergeEdit(versions, SchemaCursor.of(type, document));
}

/**
 * @param {typeof request} send
 * @param {string} path
 * @param {Record<string, any>} body
 * @param {"All" | ""} dryRun
 * @param {(warning: string) => void} [onWarning]
 */
async function sendPatch(send, path, body, dryRun, onWarning) {
  rejectRoundedIntegers(body);
  const params = query({ fieldManager: "stoa-edit", fieldValidation: "Strict", dryRun });
  const options = { body, contentType: MERGE_PATCH, accept: YAML, onWarning };
  return withoutManagedFields(await send("PATCH", path + params, options));
}

/**
 * Removes what only the server writes, which would distract in a diff.
 * @param {EditTarget["type"]} type
 * @param {string} yaml
 */
function editableYaml(type, yaml) {
  const fields = [
    ["metadata", "generation"],
    ["metadata", "resourceVersion"],
    ...(type.subresources.includes("status") ? [["status"]] : []),
  ];
  return fields.reduce((rest, path) => replaceField(rest, path), yaml);
}

/** @param {string} yaml */
function withoutManagedFields(yaml) {
  return replaceField(yaml, ["metadata", "managedFields"]);
}
