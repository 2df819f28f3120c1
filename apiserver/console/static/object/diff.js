// The difference between two texts, by lines.

import { h } from "../dom.js";

/** @typedef {[mark: " " | "-" | "+", line: string]} DiffLine */

const CONTEXT_LINES = 3;

/** Above this size of the table, the changed part is shown as replaced whole. */
const CELLS_MAX = 4_000_000;

/**
 * Shows the changed lines with their context; null if there are none.
 * @param {string} before
 * @param {string} after
 */
export function diffView(before, after) {
  if (before === after) return null;
  const lines = diffLines(before.split("\n"), after.split("\n"));
  const isNearChange = (/** @type {number} */ at) =>
    lines
      .slice(Math.max(at - CONTEXT_LINES, 0), at + CONTEXT_LINES + 1)
      .some(([mark]) => mark !== " ");
  const rows = lines.map(([mark, line], at) => {
    if (!isNearChange(at))
      return at > 0 && isNearChange(at - 1) && h("div", { class: "muted" }, "⋯");
    return h("div", { class: { " ": null, "-": "bad", "+": "ok" }[mark] }, `${mark} ${line}`);
  });
  return h("div", { class: "code diff", role: "group", "aria-label": "Diff", tabindex: 0 }, rows);
}

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[]}
 */
function diffLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  const middle = (/** @type {string[]} */ all) => all.slice(head, all.length - tail);
  return [
    ...marked(" ", before.slice(0, head)),
    ...alongCommonSubsequence(middle(before), middle(after)),
    ...marked(" ", before.slice(before.length - tail)),
  ];
}

/**
 * @param {string[]} a
 * @param {string[]} b
 * @returns {DiffLine[]}
 */
function alongCommonSubsequence(a, b) {
  if (a.length * b.length > CELLS_MAX) return [...marked("-", a), ...marked("+", b)];
  // The length of the longest common subsequence of a[i..] and b[j..].
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] =
        a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {DiffLine[]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < a.length && j < b.length) {
    if (a[i] === b[j]) {
      lines.push([" ", a[i++]]);
      j++;
    } else {
      lines.push(common[i + 1][j] >= common[i][j + 1] ? ["-", a[i++]] : ["+", b[j++]]);
    }
  }
  return [...lines, ...marked("-", a.slice(i)), ...marked("+", b.slice(j))];
}

/**
 * @param {DiffLine[0]} mark
 * @param {string[]} lines
 * @returns {DiffLine[]}
 */
function marked(mark, lines) {
  return lines.map((line) => [mark, line]);
}
