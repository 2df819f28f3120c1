// Saves logs as one file. The file has all that the agents keep, or else the download fails.

import { DOWNLOAD_BYTES_MAX, readBlob, saveFile } from "../api/download.js";
import { ApiError } from "../api.js";
import { h, update } from "../dom.js";
import { bytes } from "../format.js";
import { errorState } from "../widgets.js";

/**
 * One of several logs. If it does not exist, the file says so, unless it is optional.
 * @typedef {{label: string, path: string, isOptional: boolean}} LabelledLog
 */

/** Over HTTP/1.1, all tabs share six connections. */
const READS_MAX = 4;

/**
 * @param {string} name of the object
 * @param {() => Promise<BlobPart[]>} read returns the file's content
 * @param {HTMLElement} problem shows a failure
 */
export function downloadButton(name, read, problem) {
  const onclick = async () => {
    if (element.ariaDisabled) return;
    element.ariaDisabled = "true";
    element.textContent = "Downloading…";
    update(problem);
    try {
      const file = new Blob(await read());
      if (file.size === 0) throw new Error("Nothing was saved, because there is no output.");
      saveFile(`${name}.log`, [file]);
    } catch (error) {
      update(problem, errorState(error));
    }
    element.ariaDisabled = null;
    element.textContent = "Download";
  };
  const element = h("button", { type: "button", class: "push", onclick }, "Download");
  return element;
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 */
export async function readLog(path, signal) {
  const blob = await readBlob(path, DOWNLOAD_BYTES_MAX + 1, signal);
  checkSize(blob.size);
  return blob;
}

/**
 * Reads several logs. Each line starts with the label of its log.
 * @param {LabelledLog[]} logs
 * @param {AbortSignal} signal
 */
export async function readLogs(logs, signal) {
  /** @type {Blob[]} */
  const parts = [];
  let size = 0;
  for (let next = 0; next < logs.length; next += READS_MAX) {
    const batch = logs.slice(next, next + READS_MAX);
    const read = await Promise.all(batch.map((log) => readLabelled(log, signal)));
    size += read.reduce((sum, part) => sum + part.size, 0);
    checkSize(size);
    parts.push(...read);
  }
  return parts;
}

/**
 * @param {LabelledLog} log
 * @param {AbortSignal} signal
 */
async function readLabelled(log, signal) {
  const whole = await readText(log, signal);
  const labelled = (/** @type {string} */ line) => `${log.label} ${line.replace(/\n?$/, "\n")}`;
  return new Blob([whole.replace(/[^\n]*\n|[^\n]+$/g, labelled)]);
}

/**
 * @param {LabelledLog} log
 * @param {AbortSignal} signal
 */
async function readText({ label, path, isOptional }, signal) {
  try {
    return await (await readLog(path, signal)).text();
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    // A Pod that has not started has no log. It must not keep the user from those of the others.
    if ([400, 404, 410].includes(error.code)) return isOptional ? "" : `(no log: ${error.message})`;
    throw new Error(
      `Nothing was saved, because the log of ${label} cannot be read: ${error.message}`,
    );
  }
}

/** @param {number} size */
function checkSize(size) {
  if (size <= DOWNLOAD_BYTES_MAX) return;
  const limit = bytes(DOWNLOAD_BYTES_MAX);
  throw new Error(`Nothing was saved, because the limit here is ${limit}. Use stoa logs.`);
}
