// Shows the end of one or several logs as they grow, within a fixed amount of memory.

import { h, update } from "../dom.js";
import { count, number, withoutEscapes } from "../format.js";
import { throttled } from "../lifetime.js";
import { followParams, replaceParams } from "../router.js";

/** @typedef {{time: string, text: string, writer: LogWriter, element?: HTMLElement}} LogLine */

export const LINES_MAX = 2000;
const LINE_CHARS_MAX = 4000;
const RENDER_INTERVAL_MS = 100;

/** The most matches that are marked in one line. */
const MARKS_MAX = 20;

/** The number of `.source-N` colours in style/code.css. */
const SOURCE_COLOURS = 4;

/** A progress bar ends each state with a carriage return alone. */
const LINE_END = /\r?\n|\r(?=[^\n])/;

const TIMESTAMP = /^\d{4}-\d\d-\d\dT[\d:.]+Z /;

export class LogView {
  element = h("div", {
    class: "code log",
    role: "log",
    "aria-label": "Log",
    "aria-live": "off",
    tabindex: 0,
  });
  #input = h("input", { type: "search", placeholder: "Search", "aria-label": "Search the log" });
  #matches = h("span", { class: "muted", role: "status" });
  /** The field that keeps only the matching lines, and their number. */
  search = [this.#input, this.#matches];
  /** In the order of their times, once they are rendered. @type {LogLine[]} */
  #lines = [];
  /** The last line of each writer, until its newline arrives. @type {Map<LogWriter, LogLine>} */
  #partial = new Map();
  /** @type {RegExp | null} */
  #pattern = null;
  #writers = 0;
  #render;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#render = throttled(RENDER_INTERVAL_MS, signal, () => this.#renderNow());
    this.#input.addEventListener("input", () => {
      replaceParams({ search: this.#input.value });
      this.#filter();
    });
    followParams(signal, ({ search = "" }) => {
      this.#input.value = search;
      this.#filter();
    });
  }

  /**
   * Adds a log. The lines of a log with a label are merged by the timestamps that they start with.
   * @param {{label: string, showsTime: boolean}} [source]
   */
  writer(source) {
    return new LogWriter(this, source && { ...source, colour: this.#writers++ % SOURCE_COLOURS });
  }

  /**
   * @param {LogWriter} writer
   * @param {LogLine[]} lines
   * @param {LogLine | null} partial
   */
  add(writer, lines, partial) {
    this.#lines = this.#lines.concat(lines);
    if (partial) this.#partial.set(writer, partial);
    else this.#partial.delete(writer);
    // A hidden tab renders once a minute.
    if (this.#lines.length > 2 * LINES_MAX) this.#trim();
    this.#render();
  }

  /**
   * @param {LogWriter} [writer] by default, all
   * @param {string} [from] keeps the writer's lines from before this time
   */
  clear(writer, from = "") {
    this.#lines = this.#lines.filter(
      (line) => writer && (line.writer !== writer || line.time < from),
    );
    if (writer) this.#partial.delete(writer);
    else this.#partial.clear();
    this.#render();
  }

  #filter() {
    const literal = this.#input.value.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
    this.#pattern = literal ? new RegExp(`(${literal})`, "i") : null;
    for (const line of [...this.#lines, ...this.#partial.values()]) delete line.element;
    this.#render();
  }

  #trim() {
    this.#lines = this.#lines.sort((a, b) => Number(a.time > b.time) - Number(a.time < b.time));
    this.#lines.splice(0, this.#lines.length - LINES_MAX);
  }

  #renderNow() {
    const { element } = this;
    const pattern = this.#pattern;
    const isAtEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 24;
    this.#trim();
    const all = [...this.#lines, ...this.#partial.values()].slice(-LINES_MAX);
    const shown = all.filter(
      ({ text, writer }) =>
        !pattern || pattern.test(text) || pattern.test(writer.source?.label ?? ""),
    );
    for (const line of shown) line.element ??= lineElement(line, pattern);
    // The elements that stay are not moved, so that a selection survives.
    const wanted = new Set(shown.flatMap((line) => line.element ?? []));
    for (const child of [...element.children]) {
      if (!wanted.has(/** @type {HTMLElement} */ (child))) child.remove();
    }
    let next = element.firstChild;
    for (const child of wanted) {
      if (child === next) next = child.nextSibling;
      else element.insertBefore(child, next);
    }
    update(this.#matches, pattern && `${number(shown.length)} of ${count(all.length, "line")}`);
    if (isAtEnd) element.scrollTop = element.scrollHeight;
  }
}

/** Splits one log's text into lines. */
class LogWriter {
  #view;
  #rest = "";
  #time = "";
  #isRewound = false;

  /**
   * @param {LogView} view
   * @param {{label: string, showsTime: boolean, colour: number}} [source]
   */
  constructor(view, source) {
    this.#view = view;
    this.source = source;
  }

  append = (/** @type {string} */ chunk) => {
    // One more character than is shown marks a line as cut.
    const parts = (this.#rest + chunk).split(LINE_END).slice(-LINES_MAX - 1);
    const texts = parts.map((one) => one.slice(0, LINE_CHARS_MAX + 1));
    const [first] = (this.#isRewound && TIMESTAMP.exec(texts[0] ?? "")) || [];
    if (first) {
      this.#isRewound = false;
      this.#view.clear(this, first);
    }
    this.#rest = texts.pop() ?? "";
    const lines = texts.map((raw) => this.#line(raw));
    this.#view.add(this, lines, this.#rest ? this.#line(this.#rest) : null);
  };

  clear = () => {
    this.#rest = "";
    this.#view.clear(this);
  };

  /**
   * Starts another read of a log with timestamps. It replaces the lines that it repeats. Older ones
   * stay, such as those of a container that has crashed.
   */
  rewind() {
    this.#rest = "";
    this.#isRewound = true;
  }

  /** Ends the last line, if it lacks its newline. */
  close() {
    if (this.#rest) this.append("\n");
  }

  /** @param {string} raw */
  #line(raw) {
    const [time = ""] = (this.source && TIMESTAMP.exec(raw)) ?? [];
    this.#time = time || this.#time;
    const start = this.source?.showsTime ? 0 : time.length;
    const text = withoutEscapes(raw.slice(start, LINE_CHARS_MAX)).replace(/\r$/, "");
    const cut = raw.length > LINE_CHARS_MAX ? " … (line cut)" : "";
    return { time: this.#time, text: text + cut, writer: this };
  }
}

/**
 * @param {LogLine} line
 * @param {RegExp | null} pattern
 */
function lineElement({ text, writer: { source } }, pattern) {
  // Every second part is a match.
  const parts = pattern ? text.split(pattern) : [text];
  const rest = parts.splice(2 * MARKS_MAX).join("");
  return h(
    "div",
    null,
    source && h("span", { class: `source-${source.colour}` }, `${source.label} `),
    parts.map((part, at) => (at % 2 === 1 ? h("mark", null, part) : part)),
    rest,
  );
}
