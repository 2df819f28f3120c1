// The outcome of each object of a file, in a dry run or in the real one.

import { h, text } from "../../dom.js";
import { count } from "../../format.js";
import { referenceLink } from "../../router.js";
import { badge, card, confirmButton, errorState, notice, table } from "../../widgets.js";

/**
 * @typedef {object} Result
 * @property {any} object its manifest
 * @property {string} outcome
 * @property {string} [namespace]
 * @property {string[]} notes
 * @property {HTMLElement | null | undefined} [diff]
 */

/** @type {Record<string, import("../../widgets.js").Tone>} */
const TONES = { created: "ok", configured: "info", failed: "bad", "not checked": "warn" };

/**
 * @param {Result[]} results
 * @param {number} total
 * @param {(() => void) | null} onApply null for the results of the real run
 */
export function resultCard(results, total, onApply) {
  const isDryRun = onApply !== null;
  const failed = results.filter(({ outcome }) => ["failed", "skipped"].includes(outcome)).length;
  const isReady = onApply && results.length === total && failed < total;
  const title = isDryRun ? "Dry run" : "Results";
  const headings = ["Kind", "Name", "Namespace", isDryRun ? "Would be" : "Result", "Details"];
  const rows = results.map((result) => resultRow(result, isDryRun));
  return card(
    title,
    h(
      "div",
      { class: "stack apply-results" },
      h(
        "div",
        { class: "row outcome" },
        summary({ done: results.length, failed, total }, isDryRun),
        isReady && failed === 0 && confirmButton("Apply", onApply, "primary"),
      ),
      table(title, headings, rows),
      // It is below the errors, and not where a habit finds Apply.
      isReady &&
        failed > 0 &&
        h(
          "div",
          { class: "row" },
          confirmButton("Apply anyway", onApply, "danger"),
          h("span", { class: "muted" }, "This may leave the file partly applied."),
        ),
    ),
  );
}

/**
 * @param {{done: number, failed: number, total: number}} counts
 * @param {boolean} isDryRun
 */
function summary({ done, failed, total }, isDryRun) {
  const objects = count(total, "object");
  if (done < total) return notice("info", `${done} of ${objects}…`);
  if (failed > 0) {
    const what = isDryRun ? "failed in the dry run" : "could not be applied";
    return errorState(`${failed} of ${objects} ${what}.`);
  }
  if (!isDryRun) return notice("ok", `Applied ${objects}.`);
  return notice("ok", `The dry run of ${objects} succeeded. Nothing has changed yet.`);
}

/**
 * @param {Result} result
 * @param {boolean} isDryRun
 */
function resultRow({ object, outcome, namespace, notes, diff }, isDryRun) {
  const { apiVersion, kind, metadata } = object;
  const href = referenceLink({ apiVersion, kind, namespace, name: metadata?.name });
  const isStored = !isDryRun && outcome !== "failed" && outcome !== "skipped";
  return [
    text(kind),
    isStored ? h("a", { href }, text(metadata.name)) : text(metadata?.name),
    text(namespace),
    badge(outcome, TONES[outcome] ?? "neutral"),
    // `update` may take the nodes that it is given apart.
    [text(notes.join("\n")), diff?.cloneNode(true)],
  ];
}
