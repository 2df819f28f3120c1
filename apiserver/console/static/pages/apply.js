// Applies manifests that are chosen, dropped or pasted, after a dry run.

import { ApiError, onSessionChange } from "../api.js";
import { applyObject, changesSince } from "../cluster/apply.js";
import { fieldLine } from "../cluster/field_line.js";
import { ChangedError, desiredState } from "../cluster/guard.js";
import { decodeManifests, describeProblem, readManifestFile } from "../cluster/manifests.js";
import { withLineNumbers } from "../components/line_numbers.js";
import { toast } from "../components/toast.js";
import { h, text, update } from "../dom.js";
import { FOREVER, restartable, throttled } from "../lifetime.js";
import { changeNotice, fieldsDiff } from "../object/change.js";
import { button, card, errorState, notice } from "../widgets.js";
import { resultCard } from "./apply/results.js";

/** @typedef {import("../cluster/manifests.js").ManifestDocument} ManifestDocument */
/** @typedef {import("./apply/results.js").Result} Result */

/**
 * A decoded file.
 * @typedef {object} ManifestFile
 * @property {string[]} lines
 * @property {ManifestDocument[]} documents in the order in which to apply them
 * @property {string[]} warnings
 * @property {string} namespace for the objects that have none
 */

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
  const numbered = withLineNumbers(input);
  const setText = (/** @type {string} */ value) => {
    if (input.value !== value) input.value = value;
    numbered.refresh();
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
    h("div", { class: "card objects" }, numbered.element, toolbar),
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
    await review(await decodeFile(yaml, namespace), [], output, signal);
  } catch (error) {
    if (!signal.aborted) update(output, errorState(error));
  }
}

/**
 * @param {string} yaml
 * @param {string} namespace
 * @returns {Promise<ManifestFile>}
 */
async function decodeFile(yaml, namespace) {
  const { documents, problems, order } = await decodeManifests(yaml);
  const errors = problems.filter(({ warning }) => !warning).map(describeProblem);
  if (errors.length > 0) throw new Error([...errors, "Nothing was applied."].join("\n"));
  if (documents.length === 0) throw new Error("The manifests contain no objects.");
  const warnings = problems.map(describeProblem);
  if (documents.some(({ object }) => object.metadata?.annotations?.["stoa.dev/depends-on"])) {
    warnings.push("Only `stoa apply` waits for the workloads that stoa.dev/depends-on names.");
  }
  if (!order) warnings.push("The objects are applied in the order of the file.");
  const ordered = order?.map((index) => documents[index]) ?? documents;
  return { lines: yaml.split("\n"), documents: ordered, warnings, namespace };
}

/**
 * Shows a dry run. Its button applies the file, or starts another dry run if an object has changed.
 * @param {ManifestFile} file
 * @param {Awaited<ReturnType<typeof changesSince>>} changes since the dry run before this one
 * @param {HTMLElement} output
 * @param {AbortSignal} signal
 */
async function review(file, changes, output, signal) {
  /** @type {import("../cluster/apply.js").SeenObjects} */
  const seen = new Map();
  /** @type {Result[]} */
  const results = [];
  let isStarted = false;
  const onApply = async () => {
    if (isStarted) return;
    isStarted = true;
    try {
      // All are checked before the first is written, so that a conflict leaves no file half applied.
      const latest = await changesSince(seen);
      if (signal.aborted) return toast("info", "Apply a file\nStopped. Nothing was written.");
      if (latest.length > 0) await review(file, latest, output, signal);
      else await applyFile(file, seen, !results.some(isFailed), output, signal);
    } catch (error) {
      if (!signal.aborted) update(output, errorState(error));
    }
  };
  const renderSoon = throttled(100, signal, () =>
    update(
      output,
      changes.map(changeSinceDryRun),
      file.warnings.map((warning) => notice("warn", text(warning))),
      resultCard(results, file.documents.length, onApply),
    ),
  );
  renderSoon();
  for (const document of file.documents) {
    if (signal.aborted) return;
    results.push(await applyDocument(document, file, results, { dryRun: true, seen }));
    renderSoon();
  }
}

/**
 * Leaving the page does not stop this, since that would leave the file half applied.
 * @param {ManifestFile} file
 * @param {import("../cluster/apply.js").SeenObjects} seen
 * @param {boolean} stopsAtError false after a failed dry run, where errors are expected
 * @param {HTMLElement} output
 * @param {AbortSignal} signal
 */
async function applyFile(file, seen, stopsAtError, output, signal) {
  /** @type {Result[]} */
  const results = [];
  const render = () => update(output, resultCard(results, file.documents.length, null));
  const renderSoon = throttled(100, signal, render);
  const warn = () => toast("warn", "The file is still being applied. The outcome is unknown.");
  signal.addEventListener("abort", warn);
  renderSoon();
  for (const document of file.documents) {
    results.push(
      stopsAtError && results.some(isFailed)
        ? { ...document, outcome: "skipped", notes: [] }
        : await applyDocument(document, file, results, { dryRun: false, seen }),
    );
    renderSoon();
  }

  signal.removeEventListener("abort", warn);
  if (!signal.aborted) return;
  if (results.some(isFailed)) toast("warn", "The file was not fully applied. Try a dry run.");
  else toast("ok", "The file has been applied.");
}

/** @param {Result} result */
function isFailed({ outcome }) {
  return outcome === "failed";
}

/** @param {Awaited<ReturnType<typeof changesSince>>[number]} change */
function changeSinceDryRun({ seen, current }) {
  const { kind, metadata } = seen ?? current ?? {};
  const what = `Somebody ${current ? "created" : "deleted"} it since the dry run. Nothing was written.`;
  return card(
    `${kind} ${metadata?.name}`,
    seen && current ? changeNotice({ seen, current }, desiredState) : notice("warn", what),
  );
}

/**
 * @param {ManifestDocument} document
 * @param {ManifestFile} file
 * @param {Result[]} earlier
 * @param {{dryRun: boolean, seen: import("../cluster/apply.js").SeenObjects}} options
 * @returns {Promise<Result>}
 */
async function applyDocument(document, { lines, namespace: fallback }, earlier, options) {
  /** @type {string[]} */
  const notes = [];
  const { kind, metadata } = document.object;
  try {
    const onWarning = (/** @type {string} */ warning) => notes.push(warning);
    const all = { ...options, namespace: fallback, onWarning };
    const { change, ...applied } = await applyObject(document.object, all);
    const diff =
      change && fieldsDiff(kind, desiredState(change.before), desiredState(change.after));
    return { ...document, ...applied, notes, diff: options.dryRun ? diff : null };
  } catch (error) {
    const namespace = metadata?.namespace ?? fallback;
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
    const diff = error instanceof ChangedError ? changeNotice(error, desiredState) : null;
    return { ...document, outcome: "failed", notes: describeFailure(error, document, lines), diff };
  }
}

/**
 * Returns a message for each field that the server has refused, with the field's line.
 * @param {unknown} error
 * @param {ManifestDocument} document
 * @param {string[]} lines
 */
function describeFailure(error, { line }, lines) {
  const causes = (error instanceof ApiError && error.status.details?.causes) || [];
  if (causes.length === 0 || !causes.every(({ field }) => field)) {
    return [`the object at line ${line}: ${error instanceof Error ? error.message : error}`];
  }
  return causes.map(({ field = "", message = "" }) => {
    const path = field.replace(/^operations\[0\]\.(body\.)?/, "");
    return describeProblem({ line: fieldLine(lines, line, path), path, message, warning: false });
  });
}
