// Applies manifests that are chosen, dropped or pasted, after a dry run.

import { ApiError, onSessionChange } from "../api.js";
import { applyObject } from "../cluster/apply.js";
import { decodeManifests, describeProblem, readManifestFile } from "../cluster/manifests.js";
import { h, text, update } from "../dom.js";
import { count } from "../format.js";
import { FOREVER, restartable, throttled } from "../lifetime.js";
import { referenceLink } from "../router.js";
import { badge, button, card, errorState, notice, table } from "../widgets.js";

/** @typedef {import("../cluster/manifests.js").ManifestDocument} ManifestDocument */
/** @typedef {ManifestDocument & {outcome: string, namespace?: string, notes: string[]}} Result */

/** @type {Record<string, import("../widgets.js").Tone>} */
const TONES = { created: "ok", configured: "info", failed: "bad", "not checked": "warn" };

/** The text outlives the page, so that it survives a change of the namespace or a visit to a result. */
let manifests = "";

// The next user of this tab must not see it.
onSessionChange(() => {
  manifests = "";
}, FOREVER);

/**
 * @param {{namespace: string}} options
 * @param {AbortSignal} signal
 */
export function applyPage(options, signal) {
  const namespace = options.namespace || "default";
  const nextRun = restartable(signal);
  const output = h("div", { class: "stack", tabindex: -1 });
  const input = h("textarea", {
    class: "code editor short",
    "aria-label": "Manifests",
    spellcheck: "false",
    wrap: "off",
    dir: "ltr",
    placeholder: "Paste YAML or JSON, or drop a file.",
  });
  const setText = (/** @type {string} */ value) => {
    if (input.value !== value) input.value = value;
    manifests = value;
    nextRun();
    update(output);
  };
  setText(manifests);
  input.addEventListener("input", () => setText(input.value));
  const dryRun = () => check(input.value, namespace, output, nextRun());
  const load = async (/** @type {FileList | null | undefined} */ files) => {
    if (!files?.length) return;
    try {
      setText((await Promise.all([...files].map(readManifestFile))).join("\n---\n"));
      dryRun();
    } catch (error) {
      nextRun();
      update(output, errorState(error));
    }
    // The same file can then be chosen again.
    chooser.value = "";
  };
  const chooser = h("input", {
    type: "file",
    multiple: true,
    accept: ".yaml,.yml,.json",
    class: "visually-hidden",
  });
  chooser.addEventListener("change", () => load(chooser.files));
  for (const type of /** @type {const} */ (["dragover", "drop"])) {
    addEventListener(
      type,
      (event) => {
        if (!event.dataTransfer?.types.includes("Files")) return;
        event.preventDefault();
        if (type === "drop") load(event.dataTransfer.files);
      },
      { signal },
    );
  }
  const toolbar = h(
    "div",
    { class: "row pager" },
    button("Dry run", dryRun, { class: "primary" }),
    h("label", { class: "button" }, chooser, "Choose a file"),
    h(
      "span",
      { class: "muted" },
      "Objects without a namespace go to ",
      h("strong", null, text(namespace)),
      ".",
    ),
  );
  return h(
    "div",
    { class: "stack" },
    h("h1", null, "Apply a file"),
    h("div", { class: "card objects" }, input, toolbar),
    output,
  );
}

/**
 * Shows the dry run of a text in `output`, with the button that applies it.
 * @param {string} yaml
 * @param {string} namespace
 * @param {HTMLElement} output
 * @param {AbortSignal} signal
 */
async function check(yaml, namespace, output, signal) {
  try {
    const { documents, problems, order } = await decodeManifests(yaml);
    signal.throwIfAborted();
    const errors = problems.filter(({ warning }) => !warning).map(describeProblem);
    if (errors.length > 0) throw new Error([...errors, "Nothing was applied."].join("\n"));
    if (documents.length === 0) throw new Error("The manifests contain no objects.");
    const warnings = problems.map(describeProblem);
    if (documents.some(({ object }) => object.metadata?.annotations?.["stoa.dev/depends-on"])) {
      warnings.push("Only `stoa apply` waits for the workloads that stoa.dev/depends-on names.");
    }
    if (!order) warnings.push("The objects are applied in the order of the file.");
    const run = async (/** @type {boolean} */ dryRun, stopsAtError = false) => {
      /** @type {Result[]} */
      const results = [];
      const hasFailed = () => results.some(({ outcome }) => outcome === "failed");
      // After a failed dry run, the button is "Apply anyway".
      const apply = () => run(false, !hasFailed());
      const render = () =>
        update(
          output,
          dryRun && warnings.map((warning) => notice("warn", text(warning))),
          resultCard(results, documents.length, dryRun ? apply : null),
        );
      const renderSoon = throttled(100, signal, render);
      renderSoon();
      for (const document of order?.map((index) => documents[index]) ?? documents) {
        // Leaving the page stops a dry run, but must not leave a file half applied.
        if (dryRun && signal.aborted) return;
        results.push(
          stopsAtError && hasFailed()
            ? { ...document, outcome: "skipped", notes: [] }
            : await applyDocument(document, results, { namespace, dryRun }),
        );
        renderSoon();
      }
    };
    await run(true);
  } catch (error) {
    if (!signal.aborted) update(output, errorState(error));
  }
}

/**
 * @param {ManifestDocument} document
 * @param {Result[]} earlier
 * @param {{namespace: string, dryRun: boolean}} options
 * @returns {Promise<Result>}
 */
async function applyDocument(document, earlier, options) {
  /** @type {string[]} */
  const notes = [];
  const { kind, metadata } = document.object;
  try {
    const onWarning = (/** @type {string} */ warning) => notes.push(warning);
    return {
      ...document,
      notes,
      ...(await applyObject(document.object, { ...options, onWarning })),
    };
  } catch (error) {
    const namespace = metadata?.namespace ?? options.namespace;
    const needed = earlier.find(
      ({ outcome, object }) =>
        outcome === "created" &&
        (object.kind === "Namespace"
          ? object.metadata.name === namespace
          : object.spec?.names?.kind === kind),
    )?.object;
    if (options.dryRun && needed && error instanceof ApiError && error.code === 404) {
      const note = `It needs the ${needed.kind} ${needed.metadata.name}, which a dry run does not create.`;
      return { ...document, outcome: "not checked", notes: [note] };
    }
    return {
      ...document,
      outcome: "failed",
      notes: [`line ${document.line}: ${error instanceof Error ? error.message : error}`],
    };
  }
}

/**
 * @param {Result[]} results
 * @param {number} total
 * @param {(() => void) | null} onApply null for the results of the real run
 */
function resultCard(results, total, onApply) {
  const rows = results.map(
    ({ object: { apiVersion, kind, metadata }, outcome, namespace, notes }) => {
      const href = referenceLink({ apiVersion, kind, namespace, name: metadata?.name });
      const name =
        onApply || outcome === "failed" || outcome === "skipped"
          ? text(metadata?.name)
          : h("a", { href }, text(metadata.name));
      return [
        text(kind),
        name,
        text(namespace),
        badge(outcome, TONES[outcome] ?? "neutral"),
        text(notes.join("\n")),
      ];
    },
  );
  const failed = results.filter(({ outcome }) => ["failed", "skipped"].includes(outcome)).length;
  const objects = count(total, "object");
  let state = notice(
    "ok",
    onApply
      ? `The dry run of ${objects} succeeded. Nothing has changed yet.`
      : `Applied ${objects}.`,
  );
  if (failed > 0)
    state = errorState(
      `${failed} of ${objects} ${onApply ? "failed in the dry run" : "could not be applied"}.`,
    );
  if (results.length < total) state = notice("info", `${results.length} of ${objects}…`);
  const isReady = onApply && results.length === total && failed < total;
  const title = onApply ? "Dry run" : "Results";
  return card(
    title,
    h(
      "div",
      { class: "stack" },
      h(
        "div",
        { class: "row outcome" },
        state,
        isReady && button(failed > 0 ? "Apply anyway" : "Apply", onApply, { class: "primary" }),
      ),
      table(title, ["Kind", "Name", "Namespace", onApply ? "Would be" : "Result", "Details"], rows),
    ),
  );
}
