// The writes that a user has confirmed. If she leaves before they end, no further one is sent, and
// she is told what has become of the others.

import { ApiError, request } from "../api.js";
import { toast } from "../components/toast.js";
import { count } from "../format.js";
import { abridged } from "./dependents.js";

/** Sends a write, or throws if the user has left. @typedef {typeof request} Send */

/** @typedef {{accepted: number, inFlight: number, failures: Set<string>}} WriteOutcomes */

/**
 * Runs `work`, which must write only through its argument.
 * @template T
 * @param {AbortSignal} signal aborts when the user leaves
 * @param {string} title of the action
 * @param {(send: Send) => Promise<T>} work
 */
export async function writeUntil(signal, title, work) {
  /** @type {WriteOutcomes} */
  const outcomes = { accepted: 0, inFlight: 0, failures: new Set() };
  const report = () => showOutcomes(title, outcomes);

  /** @type {Send} */
  const send = async (method, path, options) => {
    signal.throwIfAborted();
    outcomes.inFlight++;
    try {
      // The request does not get the signal. An abort would not undo it, but would lose its outcome.
      const response = await request(method, path, options);
      outcomes.accepted++;
      return response;
    } catch (error) {
      // Until the user leaves, a conflict leads to another attempt.
      const isRetried = !signal.aborted && error instanceof ApiError && error.reason === "Conflict";
      if (!isRetried) outcomes.failures.add(/** @type {Error} */ (error).message);
      throw error;
    } finally {
      outcomes.inFlight--;
      if (signal.aborted) report();
    }
  };

  signal.addEventListener("abort", report);
  try {
    return await work(send);
  } finally {
    signal.removeEventListener("abort", report);
  }
}

/**
 * @param {string} title
 * @param {WriteOutcomes} outcomes
 */
function showOutcomes(title, { accepted, inFlight, failures }) {
  const lines = [
    accepted > 0 && `The server accepted ${count(accepted, "change")}.`,
    inFlight > 0 && `The outcome is unknown for ${count(inFlight, "change")} already sent.`,
    abridged([...failures], failures.size),
  ].filter(Boolean);
  if (lines.length === 0) toast("info", `${title}\nStopped. Nothing was written.`);
  else toast("warn", [title, ...lines, "Nothing more is sent."].join("\n"));
}
