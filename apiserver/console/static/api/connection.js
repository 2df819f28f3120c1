// Whether what the page shows is current, and if not, since when.
//
// Silence on one connection proves nothing: a watch or a log may have nothing to send, and a server
// without a quorum keeps its watches open. So the page probes the server with a linearizable read.

/**
 * @typedef {object} Outage
 * @property {string} reason
 * @property {number | null} currentAt when the page was last known to be current, if it ever was
 */

export const NO_RESPONSE = "The server does not respond";
const NO_QUORUM = "The server has no quorum";

/** It needs no permission, and fails after 2 s without a leader. */
const PROBE_PATH = "/readyz/store-caught-up";

/** With these times, a page reports a hung server or a lost quorum within 8 s. */
const INTERVAL_MS = 2000;
const RETRY_INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;

/** Probes that fail for a shorter time have met an election, or a load balancer's failover. */
const GRACE_MS = 3000;

const events = new EventTarget();

/** What the probe has found, and the streams that wait to reconnect. @type {Map<object, Outage>} */
const outages = new Map();

/** @type {number | null} */
let currentAt = null;
/** When the first probe of a series that has failed was sent. @type {number | null} */
let failingSince = null;
let failedAt = -Infinity;
let receivedAt = -Infinity;
let recovery = new AbortController();
let isProbing = false;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let timer;

/**
 * Probes the server, and calls `listener` with the earliest outage, now and after each change.
 * @param {(outage: Outage | undefined) => void} listener
 * @param {AbortSignal} signal
 */
export function followOutage(listener, signal) {
  const notify = () => listener(outages.values().next().value);
  events.addEventListener("change", notify, { signal });
  document.addEventListener("visibilitychange", probe, { signal });
  notify();
  probe();
}

/**
 * Notes that a part of the page is not current. It keeps the time of its first call.
 * @param {object} source
 * @param {string} reason
 */
export function startOutage(source, reason) {
  outages.set(source, { currentAt, ...outages.get(source), reason });
  events.dispatchEvent(new Event("change"));
}

/** @param {object} source */
export function endOutage(source) {
  if (outages.delete(source)) events.dispatchEvent(new Event("change"));
}

/**
 * Aborts when the server is back after its next outage. A connection from before may be dead
 * without having been closed, so whatever still waits on one must start again.
 */
export function nextRecovery() {
  return recovery.signal;
}

/** Notes that the server has sent something. */
export function noteReceived() {
  receivedAt = performance.now();
}

/**
 * Waits until the server has a quorum. Returns true if it has been unavailable since `start`.
 * @param {number} start as from `performance.now()`
 */
export async function waitForQuorum(start) {
  await waitForProbe((failure) => failure === "");
  return failedAt > start;
}

/** All streams wait for the probe, because a browser delays WebSockets after many have failed. */
export function waitForResponse() {
  return waitForProbe((failure) => failure !== NO_RESPONSE);
}

/** @param {(failure: string) => boolean} isAccepted */
async function waitForProbe(isAccepted) {
  if (failingSince === null) probe();
  for (;;) {
    /** @type {CustomEvent<string>} */
    const { detail } = await new Promise((/** @type {any} */ resolve) =>
      events.addEventListener("probe", resolve, { once: true }),
    );
    if (isAccepted(detail)) return;
  }
}

/** Probes now, and schedules the next probe. A hidden tab sends them only during an outage. */
async function probe() {
  if (isProbing) return;
  isProbing = true;
  clearTimeout(timer);
  const start = performance.now();
  const failure = await sendProbe();
  isProbing = false;

  if (failure) recordFailure(failure, start);
  else recordSuccess();
  if (failure) timer = setTimeout(probe, RETRY_INTERVAL_MS);
  else if (!document.hidden) timer = setTimeout(probe, INTERVAL_MS);
  events.dispatchEvent(new CustomEvent("probe", { detail: failure }));
}

/** Returns why the probe has failed, or "". */
async function sendProbe() {
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const response = await fetch(PROBE_PATH, { cache: "no-store", signal });
    await response.text();
    if (response.status === 500) return NO_QUORUM;
    // A proxy sends the higher codes for a server that is down. One that hides the path sends a 4xx.
    return response.status > 500 ? NO_RESPONSE : "";
  } catch {
    return NO_RESPONSE;
  }
}

/**
 * @param {string} failure
 * @param {number} start
 */
function recordFailure(failure, start) {
  failedAt = performance.now();
  failingSince ??= start;
  // On a slow link, the probe may wait behind a large response.
  const isBusy = failure === NO_RESPONSE && failedAt - receivedAt < INTERVAL_MS;
  if (!isBusy && failedAt - failingSince >= GRACE_MS) startOutage(probe, failure);
}

function recordSuccess() {
  currentAt = Date.now();
  failingSince = null;
  if (!outages.has(probe)) return;

  const ended = recovery;
  recovery = new AbortController();
  ended.abort();
  endOutage(probe);
}
