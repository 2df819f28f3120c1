// The editor of an object's YAML: edit, review the diff of a dry run, apply.

import { writeUntil } from "../actions/writes.js";
import { onSessionChange } from "../api.js";
import { reviewEdit, saveEdit } from "../cluster/edit.js";
import { ChangedError } from "../cluster/guard.js";
import { withLineNumbers } from "../components/line_numbers.js";
import { h, text, update } from "../dom.js";
import { FOREVER } from "../lifetime.js";
import { button, card, confirmButton, errorState, notice } from "../widgets.js";
import { diffView } from "./diff.js";

/** @typedef {import("../types/objects.js").LiveObject} LiveObject */
/** @typedef {import("../cluster/edit.js").EditReview} EditReview */

/**
 * The unsaved edits by the object's path. They outlive their pages, so that following a link loses none.
 * @type {Map<string, {original: string, edited: string}>}
 */
const drafts = new Map();

// The next user of this tab must not see them.
onSessionChange(() => drafts.clear(), FOREVER);
addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());

/** @param {LiveObject} live */
export function draftOf({ path }) {
  return drafts.get(path);
}

/**
 * @param {{live: LiveObject, original: string, onClose: (wasSaved: boolean) => void}} options
 * @param {AbortSignal} signal
 */
export function yamlEditor({ live, original, onClose }, signal) {
  const { path } = live;
  const input = h("textarea", {
    class: "code editor",
    "aria-label": "YAML",
    spellcheck: "false",
    wrap: "off",
    dir: "ltr",
  });
  input.value = draftOf(live)?.edited ?? original;
  input.setSelectionRange(0, 0);
  const result = h("div", { class: "stack", tabindex: -1 });
  input.addEventListener("input", () => {
    drafts.set(path, { original, edited: input.value });
    update(result);
  });
  const close = (/** @type {boolean} */ wasSaved) => {
    drafts.delete(path);
    onClose(wasSaved);
  };
  const show = (/** @type {HTMLElement} */ content) => {
    result.replaceChildren(content);
    result.focus();
    result.scrollIntoView({ block: "nearest" });
  };
  const review = async () => {
    const edited = input.value;
    const shown = await reviewEdit(live, original, edited).then(
      (one) => reviewCard(one, () => save(one)),
      errorState,
    );
    // A review of an earlier text must not be applied.
    if (input.value === edited) show(shown);
  };
  const title = `Edit: ${live.type.kind} ${live.object.metadata.name}`;
  const save = (/** @type {EditReview} */ reviewed) =>
    writeUntil(signal, title, (send) => saveEdit(live, reviewed, send)).then(
      () => close(true),
      (error) => (error instanceof ChangedError ? review() : show(errorState(error))),
    );
  const toolbar = h(
    "div",
    { class: "row pager" },
    button("Review changes", review, { class: "primary" }),
    button("Discard", () => close(false)),
    h("span", { class: "muted" }, "Nothing changes until you have seen the diff."),
  );
  const editor = h("div", { class: "card objects" }, withLineNumbers(input).element, toolbar);
  return h("div", { class: "stack" }, editor, result);
}

/**
 * @param {EditReview} review
 * @param {() => void} onApply
 */
function reviewCard({ before, after, conflicts, isReplaced, warnings }, onApply) {
  const diff = diffView(before, after);
  if (!diff) return notice("info", "Your edits change nothing in the stored object.");
  const isConflict = isReplaced || conflicts.length > 0;
  const conflict = [
    isReplaced
      ? ["Somebody deleted this object and created it again"]
      : ["Somebody else changed ", text(conflicts.join(", "))],
    " while you were editing. Your edits are kept. The diff compares them with the object as it is now.",
  ];
  const apply = isConflict
    ? confirmButton("Overwrite their change", onApply, "primary danger")
    : confirmButton("Apply changes", onApply, "primary");
  return card(
    "Review",
    h(
      "div",
      { class: "stack" },
      isConflict
        ? notice("warn", conflict)
        : notice("ok", "The server accepted this in a dry run."),
      warnings.map((warning) => notice("warn", text(warning))),
      diff,
      h("div", null, apply),
    ),
  );
}
