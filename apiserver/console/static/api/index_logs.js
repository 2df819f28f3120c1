// Reads the logs of an array's runs. A pilot sends those of many runs in one response: each part follows
// a line of JSON with its run and its length, and the line `"end"` shows that the response is whole.

import { bytes } from "../format.js";
import { query } from "../router.js";
import { readBlob } from "./download.js";

/** @typedef {import("../types/array.js").IndexRun} IndexRun */
/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

/**
 * `problem` says what is missing of the log, or is empty.
 * @typedef {{parts: Bytes[], problem: string}} RunLog
 */

const NEWLINE = 10;

/**
 * Returns the log of each run. Throws if they have more than `bytesMax` in all.
 * @param {IndexRun[]} runs which have started
 * @param {import("../router.js").Params} params
 * @param {number} bytesMax
 * @param {AbortSignal} signal
 */
export async function readRunLogs(runs, params, bytesMax, signal) {
  /** @type {Map<IndexRun, RunLog>} */
  const logs = new Map();
  let bytesLeft = bytesMax;
  const byPilot = Map.groupBy(runs, ({ source, run }) => `${source?.params.uid} ${run}`);
  for (const group of byPilot.values()) {
    const [{ source, run }] = /** @type {[IndexRun]} */ (group);
    const selected = { indexes: group.map(({ index }) => index).join(), run: run - 1 };
    const path = `${source?.path}/log${query({ ...source?.params, ...selected, ...params })}`;
    let failure = "its agent has no record of this run";
    const blob = await readBlob(path, bytesLeft + 1, signal).catch((error) => {
      signal.throwIfAborted();
      failure = error.message;
    });
    bytesLeft -= blob?.size ?? 0;
    if (bytesLeft < 0) throw new LogsTooLarge(`The logs have more than ${bytes(bytesMax)}.`);
    const found = blob && parseFrames(new Uint8Array(await blob.arrayBuffer()));
    if (found === null) failure = "the response broke off";
    for (const member of group) {
      logs.set(member, found?.get(member.index) ?? { parts: [], problem: failure });
    }
  }
  return logs;
}

export class LogsTooLarge extends Error {}

/**
 * Returns the log of each index, or null unless the response is whole.
 * @param {Bytes} response
 */
function parseFrames(response) {
  /** @type {Map<number, RunLog>} */
  const logs = new Map();
  const decoder = new TextDecoder();
  for (let start = 0; ;) {
    const end = response.indexOf(NEWLINE, start);
    if (end < 0) return null;
    const header = JSON.parse(decoder.decode(response.subarray(start, end)));
    if (header === "end") return logs;
    const { index, bytes: length = 0, message } = header.output ?? header.gap;
    const log = logs.get(index) ?? { parts: [], problem: "" };
    logs.set(index, log);
    start = end + 1 + length;
    log.parts.push(response.subarray(end + 1, start));
    log.problem = message ?? log.problem;
  }
}

/**
 * Starts each line of a log with a label, and ends the last. The log need not be UTF-8.
 * @param {string} label
 * @param {Bytes[]} parts
 */
export async function withLabel(label, parts) {
  const log = new Uint8Array(await new Blob(parts).arrayBuffer());
  const prefix = new TextEncoder().encode(`${label} `);
  const isEnded = log.length === 0 || log.at(-1) === NEWLINE;
  const lines = log.reduce((sum, byte) => sum + Number(byte === NEWLINE), Number(!isEnded));
  const labelled = new Uint8Array(log.length + lines * prefix.length + Number(!isEnded));
  for (let start = 0, written = 0; start < log.length;) {
    const end = log.indexOf(NEWLINE, start) + 1 || log.length;
    labelled.set(prefix, written);
    labelled.set(log.subarray(start, end), written + prefix.length);
    written += prefix.length + end - start;
    start = end;
  }
  if (!isEnded) labelled[labelled.length - 1] = NEWLINE;
  return labelled;
}
