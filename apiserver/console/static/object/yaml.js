// An object's YAML, kept current until the user edits it.

import { denial, isPermitted } from "../cluster/access.js";
import { readYaml, replaceField } from "../cluster/edit.js";
import { h, update } from "../dom.js";
import { restartable, throttled } from "../lifetime.js";
import { button, errorState, loading, notice } from "../widgets.js";
import { draftOf, yamlEditor } from "./yaml_editor.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */

const REFRESH_INTERVAL_MS = 500;

/** A longer text is shown without line numbers and colours, which take three nodes a line. */
const HIGHLIGHTED_LINES_MAX = 5000;

/**
 * @param {LiveObject} live
 * @param {AbortSignal} signal
 */
export function yamlTab(live, signal) {
  const nextMode = restartable(signal);
  const element = h("div", { class: "stack", tabindex: -1 });
  const view = (/** @type {boolean} */ wasSaved) => {
    const saved = wasSaved ? [notice("ok", "Your changes have been applied.")] : [];
    element.replaceChildren(...saved, yamlViewer(live, edit, nextMode()));
  };
  const onClose = (/** @type {boolean} */ wasSaved) => {
    view(wasSaved);
    element.focus({ preventScroll: true });
  };
  const edit = (/** @type {string} */ original) => {
    element.replaceChildren(yamlEditor({ live, original, onClose }, nextMode()));
    element.querySelector("textarea")?.focus();
  };
  const draft = draftOf(live);
  if (draft) edit(draft.original);
  else view(false);
  return element;
}

/**
 * @param {LiveObject} live
 * @param {(yaml: string) => void} onEdit
 * @param {AbortSignal} signal
 */
function yamlViewer(live, onEdit, signal) {
  const nextRead = restartable(signal);
  const toolbar = h("div", { class: "row toolbar" });
  const problem = h("div");
  const code = h(
    "div",
    { class: "code yaml", role: "group", "aria-label": "YAML", tabindex: 0 },
    loading(),
  );
  const isSecret = live.type.id === "secrets";
  const isEditable = live.type.verbs.includes("patch") && isPermitted(live, { verb: "patch" });
  let isHidden = isSecret;
  let yaml = "";
  const edit = async () => {
    const refusal = await denial(live, { verb: "patch" });
    if (refusal) update(problem, errorState(refusal));
    else if (!signal.aborted) onEdit(yaml);
  };
  const toggle = () => {
    isHidden = !isHidden;
    render();
  };
  const render = () => {
    update(
      toolbar,
      isSecret && button(isHidden ? "Show values" : "Hide values", toggle),
      !isHidden && isEditable && button("Edit", edit),
      h(
        "span",
        { class: "muted push" },
        isHidden && isEditable ? "Show the values to edit them." : "managedFields is not shown.",
      ),
    );
    update(code, highlighted(isHidden ? withoutValues(yaml, live.object) : yaml));
  };
  const refresh = throttled(REFRESH_INTERVAL_MS, signal, async () => {
    const readSignal = nextRead();
    try {
      yaml = await readYaml(live.path, readSignal);
      update(problem);
      render();
    } catch (error) {
      if (!readSignal.aborted) update(problem, errorState(error));
    }
  });
  live.follow(signal, () => (live.isDeleted && yaml ? null : refresh()));
  return h("div", { class: "card objects" }, toolbar, problem, code);
}

/**
 * The annotations are hidden too, since `apply` keeps a copy of the values in one.
 * @param {string} yaml
 * @param {any} secret
 */
function withoutValues(yaml, secret) {
  const keys = Object.keys(secret.data ?? {}).map((key) => `  ${key}: (hidden)`);
  const masked = replaceField(yaml, ["data"], ["data:", ...keys]);
  return replaceField(masked, ["metadata", "annotations"], ["  annotations: (hidden)"]);
}

/** @param {string} yaml */
function highlighted(yaml) {
  const lines = yaml.trimEnd().split("\n");
  if (lines.length > HIGHLIGHTED_LINES_MAX) return h("pre", null, yaml);
  return lines.map((line) => {
    const [key = ""] = /^[ -]*[\w./-]+:(?= |$)/.exec(line) ?? [];
    return h("div", null, h("span", null, key), line.slice(key.length));
  });
}
