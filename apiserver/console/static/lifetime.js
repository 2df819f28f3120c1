// Helpers for work that stops when an AbortSignal aborts.

/** A signal that never aborts. */
export const FOREVER = new AbortController().signal;

/**
 * Returns a function that aborts the signal that it last returned, and returns a new one.
 * @param {AbortSignal} parent aborts all of them
 */
export function restartable(parent) {
  let current = new AbortController();
  parent.addEventListener("abort", () => current.abort());
  return () => {
    current.abort();
    if (!parent.aborted) current = new AbortController();
    return current.signal;
  };
}

/**
 * Returns a function that runs `work` at once after a quiet time, and otherwise after the interval.
 * @param {number} intervalMs
 * @param {AbortSignal} signal
 * @param {() => unknown} work
 */
export function throttled(intervalMs, signal, work) {
  let isWaiting = false;
  let isDue = false;
  const run = () => {
    isDue = isWaiting;
    if (isWaiting || signal.aborted) return;
    isWaiting = true;
    setTimeout(() => {
      isWaiting = false;
      if (isDue) run();
    }, intervalMs);
    work();
  };
  return run;
}
