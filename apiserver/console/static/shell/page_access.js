// The permission that each page needs. A link to a page that would be refused is plain text.

import { loadRules, may, mayAfterReview, onRulesChange } from "../cluster/access.js";
import { ensureDiscovered, knownType, knownTypes } from "../cluster/discovery.js";
import { filterLinks } from "../dom.js";
import { parseRoute } from "../router.js";

/** @typedef {import("../cluster/access.js").Access} Access */

/** The namespace of a URL that names none; empty for all. */
let defaultNamespace = () => "";

/**
 * Makes every link of the console follow the user's permissions.
 * @param {() => string} namespace returns that of a URL that names none
 * @param {AbortSignal} signal
 */
export function guardLinks(namespace, signal) {
  defaultNamespace = namespace;
  filterLinks(mayOpen);
  onRulesChange(() => filterLinks(mayOpen), signal);
}

/**
 * Reads what the pages of a namespace need to decide what they offer.
 * @param {string} namespace empty for all
 */
export async function loadAccess(namespace) {
  // Without the types every link is offered, and a page that needs them reports the failure.
  await Promise.all([loadRules(""), loadRules(namespace), ensureDiscovered().catch(() => {})]);
}

/**
 * Returns false if the page would be refused, or until its rules have been read.
 * @param {string} href
 */
export function mayOpen(href) {
  if (!href.startsWith("#/")) return true;
  const { segments, params } = parseRoute(href);
  const namespace = params.namespace || defaultNamespace();
  if (segments[0] === "apply") return mayWriteAnything(namespace || "default");

  const access = accessOf(segments, namespace);
  if (!access || may(...access)) return true;
  // If this reads rules that allow it, `guardLinks` restores the link.
  mayAfterReview(...access);
  return false;
}

/**
 * Returns null for a page that needs no permission, or that does not exist.
 * @param {string[]} segments
 * @param {string} namespace
 * @returns {Access | null}
 */
function accessOf([first = "", ...names], namespace) {
  const type = knownType(first === "schedule" ? "tasks" : first);
  if (!type) return null;
  const name = names.at(-1);
  if (name === undefined) return ["list", type.id, type.namespaced ? namespace : ""];
  // The roles in a namespace also apply to the Namespace itself.
  return ["get", type.id, type.namespaced || type.id === "namespaces" ? names[0] : "", name];
}

/** @param {string} namespace */
function mayWriteAnything(namespace) {
  // Everybody may create reviews, which are not stored and so cannot be patched.
  const stored = knownTypes().filter(({ verbs }) => verbs.includes("patch"));
  return stored.some(({ id, namespaced }) =>
    ["create", "patch"].some((verb) => may(verb, id, namespaced ? namespace : "")),
  );
}
