// Repeats a request for something that the server computes on demand, and that has no watch.

import { nextRecovery } from "./connection.js";

/** The causes lie in other objects, which the page does not watch. */
const INTERVAL_MS = 3000;

/** The least time between two requests, however often the object changes. */
const GAP_MS = 200;

/** A slow request is sent less often: it takes at most a tenth of the time. */
const IDLE_FACTOR = 9;

/** It is slow if this many in a row were. A single one may have waited for an election. */
const SLOW_REQUESTS = 3;

/** A request that fails may have waited for a server that is back now. */
const FAILURE_GAP_MAX_MS = 30_000;

/**
 * Calls `load` now, and then repeatedly while the page is visible.
 * @param {AbortSignal} signal
 * @param {() => Promise<boolean>} load returns false if it has failed
 * @param {number} [intervalMs]
 * @returns {() => void} loads again as soon as possible
 */
export function poll(signal, load, intervalMs = INTERVAL_MS) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let [notBefore, isLoading, isStale] = [0, false, false];
  let durations = Array.from({ length: SLOW_REQUESTS }, () => 0);

  async function run() {
    if (document.hidden) return;
    [isLoading, isStale] = [true, false];
    const start = performance.now();
    const recovery = nextRecovery();
    const isLoaded = await load();
    if (signal.aborted) return;
    const end = performance.now();
    // A request that has waited for the end of an outage is not slow.
    durations = [...durations.slice(1), recovery.aborted ? 0 : end - start];
    const gap = Math.max(GAP_MS, IDLE_FACTOR * Math.min(...durations));
    notBefore = end + (isLoaded ? gap : Math.min(gap, FAILURE_GAP_MAX_MS));
    isLoading = false;
    schedule(isStale ? 0 : intervalMs);
  }

  /** @param {number} delay */
  function schedule(delay) {
    clearTimeout(timer);
    timer = setTimeout(run, Math.max(delay, notBefore - performance.now()));
  }

  function refresh() {
    isStale = true;
    if (!isLoading && !signal.aborted) schedule(0);
  }

  document.addEventListener("visibilitychange", refresh, { signal });
  signal.addEventListener("abort", () => clearTimeout(timer));
  refresh();
  return refresh;
}
