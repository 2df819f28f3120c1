// The sandbox of a task or a Pod: its directories, and its files to read or download.

import { DOWNLOAD_BYTES_MAX, readBlob, saveFile } from "../api/download.js";
import { ApiError, get } from "../api.js";
import { h, text, update } from "../dom.js";
import { bytes, count, number } from "../format.js";
import { icon } from "../icons.js";
import { restartable } from "../lifetime.js";
import { currentRoute, followParams, linkWith, navigateWith, query } from "../router.js";
import {
  button,
  emptyState,
  errorState,
  loading,
  notice,
  select,
  since,
  table,
} from "../widgets.js";
import { attemptOptions } from "./containers.js";

/** @typedef {{path: string, size: number, mtime: number, mode: string, uid: string}} FileEntry */
/** @typedef {(page: string, params?: import("../router.js").Params) => string} FileUrl */

/** What the server returns at most, of a directory and of a file. */
const ENTRIES_MAX = 2000;
const PAGE_BYTES = 65536;

/**
 * @param {import("../types/objects.js").LiveObject} live
 * @param {AbortSignal} signal
 */
export function filesTab(live, signal) {
  /** @type {FileUrl} */
  const url = (page, params = {}) => `${live.path}/files/${page}${query(params)}`;
  return fileBrowser({ url, attempts: () => attemptOptions(live.object) }, signal);
}

/**
 * @param {{url: FileUrl, attempts?: () => string[][]}} sandbox `attempts` returns the options of a choice
 * @param {AbortSignal} signal
 */
export function fileBrowser(sandbox, signal) {
  const nextLoad = restartable(signal);
  const [toolbar, problem] = [h("div", { class: "row toolbar" }), h("div")];
  const content = h("div", { tabindex: -1 }, loading());
  const load = async () => {
    const { path = "/", attempt = "", offset } = currentRoute().params;
    const loadSignal = nextLoad();
    /** @type {FileUrl} */
    const url = (page, params) => sandbox.url(page, { path, attempt, ...params });
    const attempts = sandbox.attempts?.() ?? [];
    const choose = (/** @type {string} */ chosen) => navigateWith({ attempt: chosen });
    const showToolbar = (/** @type {import("../dom.js").Child} */ extra) =>
      update(
        toolbar,
        trail(path),
        attempts.length > 1 && select("Attempt", attempts, attempt, choose),
        h("div", { class: "row push" }, button("Refresh", load), extra),
      );
    const save = () =>
      download(url, path, signal).then(
        () => update(problem),
        (error) => update(problem, errorState(error)),
      );
    showToolbar(null);
    update(problem);
    try {
      // Only the agent knows whether a symlink leads to a directory.
      const entries = await get(url("browse"), loadSignal).catch((error) =>
        error instanceof ApiError && error.code === 400 ? null : Promise.reject(error),
      );
      update(content, entries ? directory(entries) : await file(url, Number(offset), loadSignal));
      if (!entries) showToolbar(button("Download", save));
    } catch (error) {
      if (loadSignal.aborted) return;
      // Most runs of an array leave no directory.
      const hasNone = path === "/" && error instanceof ApiError && error.code === 404;
      update(
        content,
        hasNone
          ? emptyState("No files", text(error.message.replace(/^\/: /, "")))
          : errorState(error),
      );
    }
  };
  const ownTab = currentRoute().params.tab;
  followParams(signal, ({ tab }) => tab === ownTab && load());
  return h("div", { class: "card objects files" }, toolbar, problem, content);
}

/** @param {string} path */
function linkTo(path) {
  return linkWith({ path, offset: null });
}

/** @param {string} path */
function trail(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.map((name, at) =>
    h("a", { href: linkTo(`/${names.slice(0, at + 1).join("/")}`) }, text(name)),
  );
  const root = h("a", { href: linkTo("") }, "Sandbox");
  return h("nav", { class: "trail", "aria-label": "Path" }, root, links);
}

/** @param {FileEntry[]} entries */
function directory(entries) {
  if (entries.length === 0) return emptyState("This directory is empty");
  const isDirectory = (/** @type {FileEntry} */ { mode }) => mode[0] === "d";
  const sorted = entries.toSorted((a, b) => Number(isDirectory(b)) - Number(isDirectory(a)));
  const rows = sorted.map((entry) => {
    const modified = new Date(entry.mtime * 1000).toJSON();
    const name = text(entry.path.split("/").at(-1));
    return [
      h("a", { href: linkTo(entry.path) }, icon(isDirectory(entry) ? "directory" : "file"), name),
      entry.mode[0] === "-" ? bytes(entry.size) : entry.mode[0] === "l" ? "symlink" : "",
      since(modified),
      h("span", { class: "mono" }, entry.mode),
      text(entry.uid),
    ];
  });
  return [
    entries.length >= ENTRIES_MAX &&
      notice("warn", `Only ${number(ENTRIES_MAX)} entries of this directory are shown.`),
    table("Files", ["Name", "Size", "Modified", "Mode", "Owner"], rows),
  ];
}

/**
 * As in Mesos, a read without an offset returns the size.
 * @type {(url: FileUrl, signal: AbortSignal) => Promise<number>}
 */
const sizeOf = async (url, signal) => (await get(url("read"), signal)).offset;

/**
 * @param {FileUrl} url
 * @param {number} wanted the offset
 * @param {AbortSignal} signal
 */
async function file(url, wanted, signal) {
  const size = await sizeOf(url, signal);
  if (size === 0) return emptyState("This file is empty");
  const start = Math.max(0, Math.min(Math.floor(wanted) || 0, size - 1));
  const read = await get(url("read", { offset: start }), signal);
  const { data, offset, end } = wholeCharacters(read.data, start, size);
  if (data.includes("\0")) return emptyState(`A binary file of ${bytes(size)}`, "Download it.");
  /** @type {(label: string, to: number, exists: boolean) => HTMLElement} */
  const step = (label, to, exists) =>
    button(label, () => exists && navigateWith({ offset: Math.max(to, 0) || null }), {
      "aria-disabled": !exists && "true",
    });
  const props = { class: "code log wrap", role: "group", "aria-label": "Content", tabindex: 0 };
  const steps = [
    step("Previous", offset - PAGE_BYTES, offset > 0),
    step("Next", end, end < size),
    step("End", size - PAGE_BYTES, end < size),
  ];
  const isWhole = end - offset === size;
  const range = `Bytes ${number(offset + 1)}–${number(end)} of ${number(size)}`;
  return [
    h("pre", { ...props, key: offset }, data.replaceAll("\r\n", "\n")),
    h(
      "div",
      { class: "row pager" },
      h("span", { class: "muted" }, isWhole ? count(size, "byte") : range),
      !isWhole && h("div", { class: "row push" }, steps),
    ),
  ];
}

/**
 * Moves the edges of a page out of the characters that they cut. The server returns U+FFFD for each
 * byte of one at the start, and once for one at the end.
 * @param {string} page
 * @param {number} start its offset
 * @param {number} size of the file
 */
function wholeCharacters(page, start, size) {
  const stop = Math.min(start + PAGE_BYTES, size);
  const skipped = start > 0 ? (/^\ufffd{1,3}/.exec(page)?.[0].length ?? 0) : 0;
  const data = page.slice(skipped, stop < size && page.endsWith("\ufffd") ? -1 : undefined);
  // The text of a file that is not UTF-8 does not tell how many bytes it had.
  if (data.includes("\ufffd") || !data) return { data: page, offset: start, end: stop };
  const offset = start + skipped;
  return { data, offset, end: Math.min(offset + new TextEncoder().encode(data).length, size) };
}

/**
 * Saves the file up to its present size, even if it grows meanwhile.
 * @param {FileUrl} url
 * @param {string} path
 * @param {AbortSignal} signal
 */
async function download(url, path, signal) {
  const size = await sizeOf(url, signal);
  if (size > DOWNLOAD_BYTES_MAX) {
    const limit = bytes(DOWNLOAD_BYTES_MAX);
    throw new Error(`This file has ${bytes(size)}, and the limit here is ${limit}. Use stoa cp.`);
  }
  const blob = await readBlob(url("download"), size, signal);
  if (blob.size < size) throw new Error("The download ended early. The file may have changed.");
  saveFile(path.split("/").at(-1) ?? "", [blob]);
}
