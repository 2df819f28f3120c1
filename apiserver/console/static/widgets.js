// Small elements that every page uses. style/widgets.css has their rules.

import { h, text } from "./dom.js";
import { age, dateTime, timeLeft } from "./format.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {"ok" | "warn" | "bad" | "info" | "neutral"} Tone */

/** @type {[Tone, RegExp][]} */
const TONES = [
  [
    "bad",
    /Fail|Error|BackOff|Lost|Dropped|Unreachable|NotReady|OOM|Exceeded|\bErr|Invalid|Gone|Evicted/,
  ],
  [
    "warn",
    /Pending|Waiting|Warning|Cordon|Drain|Disabled|Terminating|Killing|Disconnected|Suspend|Unknown|Released|Unconfirmed/,
  ],
  ["info", /Starting|Staging|Creating|Init|Progressing|Succeeded|Complete|Finished/],
  ["ok", /^(Running|Ready|Active|Available|Connected|Bound|Confirmed)/],
];

/**
 * A phase or state, coloured by its meaning unless `tone` is given.
 * @param {string} label
 * @param {Tone} [tone]
 */
export function badge(label, tone = TONES.find(([, words]) => words.test(label))?.[0]) {
  return h("span", { class: `badge ${tone ?? "neutral"}` }, text(label));
}

/**
 * A titled region of a page.
 * @param {string} title
 * @param {Child[]} children
 */
export function card(title, ...children) {
  return h("section", { class: "card", "aria-label": title }, h("h2", null, title), ...children);
}

/**
 * A horizontal bar, filled to `fraction` (0 to 1).
 * @param {number} fraction
 * @param {string} label its accessible name
 * @param {Tone} [tone]
 */
export function bar(fraction, label, tone = "info") {
  const value = Math.round(Math.min(Math.max(fraction || 0, 0), 1) * 100);
  const props = {
    class: `bar ${tone}`,
    role: "meter",
    "aria-label": label,
    "aria-valuenow": value,
  };
  return h("div", props, h("div", { style: { width: `${value}%` } }));
}

/**
 * A {@link bar} below its label and `value of total`.
 * @param {string} label
 * @param {number} value
 * @param {number} total
 * @param {(amount: number) => string} format
 * @param {Tone} [tone]
 */
export function meter(label, value, total, format, tone) {
  const amounts = h("strong", { class: "push" }, `${format(value)} of ${format(total)}`);
  const caption = h("div", { class: "row" }, h("span", { class: "muted" }, label), amounts);
  return h("div", null, caption, bar(value / total, label, tone));
}

/**
 * A table that scrolls sideways when it is too wide.
 * @param {string} label its accessible name
 * @param {string[]} headings
 * @param {Child[][]} rows
 * @param {string[]} [keys] identify the rows. Without them, another row may replace the one under the pointer
 */
export function table(label, headings, rows, keys) {
  const head = h(
    "tr",
    null,
    headings.map((heading) => h("th", { scope: "col" }, heading)),
  );
  const body = rows.map((cells, at) =>
    h(
      "tr",
      { key: keys?.[at] },
      cells.map((cell) => h("td", null, cell)),
    ),
  );
  return h(
    "div",
    { class: "table-scroll", tabindex: 0 },
    h("table", { "aria-label": label }, h("thead", null, head), h("tbody", null, body)),
  );
}

/**
 * The time since `timestamp`. {@link refreshAges} keeps it current.
 * @param {string | null | undefined} timestamp
 */
export function since(timestamp) {
  if (!timestamp || Number.isNaN(Date.parse(timestamp))) return null;
  const props = { class: "age", datetime: timestamp, title: dateTime(timestamp) };
  return h("time", props, age(timestamp));
}

/**
 * The time until `timestamp`. {@link refreshAges} keeps it current.
 * @param {string | null | undefined} timestamp
 */
export function until(timestamp) {
  if (!timestamp) return null;
  const props = { class: "age deadline", datetime: timestamp, title: dateTime(timestamp) };
  return h("time", props, timeLeft(timestamp));
}

/** Updates every element that {@link since} or {@link until} made. */
export function refreshAges() {
  for (const element of document.querySelectorAll("time.age")) {
    const format = element.classList.contains("deadline") ? timeLeft : age;
    const current = format(element.getAttribute("datetime"));
    if (element.textContent !== current) element.textContent = current;
  }
}

/**
 * @param {string} title
 * @param {Child[]} hint what to do next
 */
export function emptyState(title, ...hint) {
  return h("div", { class: "empty" }, h("strong", null, text(title)), h("p", null, ...hint));
}

/**
 * A failure with the server's message.
 * @param {unknown} error
 */
export function errorState(error) {
  const message = error instanceof Error ? error.message : error;
  return h("div", { class: "notice bad", role: "alert" }, text(message));
}

export function loading() {
  return h("div", { class: "empty loading", role: "status" }, "Loading…");
}

/**
 * A message in a coloured box.
 * @param {Tone} tone
 * @param {Child[]} children
 */
export function notice(tone, ...children) {
  return h("div", { class: `notice ${tone}`, role: "status" }, ...children);
}

/**
 * @param {string} label
 * @param {(event: Event) => unknown} onclick
 * @param {import("./dom.js").Props} [props]
 */
export function button(label, onclick, props) {
  return h("button", { type: "button", onclick, ...props }, label);
}

/**
 * The button that confirms a write. It ignores the second half of a double click: by then it may
 * confirm something else, which the user has not read.
 * @param {string} label
 * @param {(() => unknown) | null} onConfirm null to submit its form
 * @param {string} classes
 */
export function confirmButton(label, onConfirm, classes) {
  const onclick = (/** @type {MouseEvent} */ event) =>
    event.detail > 1 ? event.preventDefault() : onConfirm?.();
  return h("button", { type: onConfirm ? "button" : "submit", class: classes, onclick }, label);
}

/**
 * A labelled drop-down list.
 * @param {string} label
 * @param {string[][]} options the value of each, and its text if that differs
 * @param {string} selected
 * @param {(value: string) => void} onChange
 */
export function select(label, options, selected, onChange) {
  const onchange = (/** @type {Event} */ { target }) => {
    if (target instanceof HTMLSelectElement) onChange(target.value);
  };
  // The key makes `update` replace an option, since the attribute alone does not select it again.
  const items = options.map(([value, name = value]) =>
    h(
      "option",
      { value, selected: value === selected, key: `${value}:${value === selected}` },
      name,
    ),
  );
  const list = h("select", { onchange, "aria-label": label }, items);
  return h("label", { key: label }, h("span", { class: "muted" }, label), list);
}

/**
 * @param {string} label
 * @param {boolean} checked
 * @param {(checked: boolean) => void} onChange
 */
export function checkbox(label, checked, onChange) {
  const onchange = (/** @type {Event} */ { target }) => {
    if (target instanceof HTMLInputElement) onChange(target.checked);
  };
  return h("label", { key: label }, h("input", { type: "checkbox", checked, onchange }), label);
}
