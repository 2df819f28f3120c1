// Requests to the API, and the session's key that each of them carries.

import { NO_RESPONSE, nextRecovery, waitForQuorum } from "./connection.js";
import { withDeadline } from "./deadline.js";

/**
 * @typedef {object} Status
 * @property {number} code
 * @property {string} message
 * @property {string} [reason]
 * @property {{causes?: {field?: string, message?: string, reason?: string}[]}} [details]
 */

/**
 * @typedef {object} RequestOptions
 * @property {unknown} [body] a string or a Blob is sent as it is, everything else as JSON
 * @property {string} [contentType] `application/json` by default
 * @property {string} [accept] `application/json` by default
 * @property {AbortSignal} [signal]
 * @property {(warning: string) => void} [onWarning] called for each `Warning` header
 */

const JSON_TYPE = "application/json";

/** The cookie reaches every port of this host. This key is known to this origin alone. */
export const KEY_NAME = "stoa-session-key";

/** No response, or one that a server without a quorum or a proxy without a server gives. */
export const UNAVAILABLE_CODES = [0, 502, 503, 504];

/** Reviews and dry runs change nothing, although their method is not GET. */
const READ_ONLY_PATH = /^\/apis\/[^/]+\/[^/]+\/\w+reviews(\?|$)|[?&]dryRun=All(&|$)/;

const events = new EventTarget();

/** Why the server has ended this tab's last session. @type {ApiError | null} */
export let sessionEnd = null;

/** A failed request. Its `code` is 0 if the server did not respond. */
export class ApiError extends Error {
  /** @param {Status} status */
  constructor(status) {
    super(status.message);
    this.status = status;
    this.code = status.code;
    this.reason = status.reason ?? "";
  }
}

/**
 * Returns the response's JSON, or its text if it has another media type.
 * Throws an {@link ApiError}, or the signal's reason if it aborts.
 * A read waits for the end of an outage, so a page keeps its data meanwhile. A write is sent once.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export function request(method, path, options = {}) {
  if (method === "GET" || READ_ONLY_PATH.test(path)) return read(method, path, options);
  return requestOnce(method, path, options).catch((error) => {
    throw mayHaveBeenApplied(error) ? unknownOutcome(error) : error;
  });
}

/** @type {typeof request} */
async function read(method, path, options = {}) {
  for (let isFirst = true; ; isFirst = false) {
    const start = performance.now();
    const recovery = nextRecovery();
    const signal = AbortSignal.any(options.signal ? [options.signal, recovery] : [recovery]);
    try {
      return await requestOnce(method, path, { ...options, signal });
    } catch (error) {
      options.signal?.throwIfAborted();
      if (recovery.aborted) continue;
      if (!(error instanceof ApiError && UNAVAILABLE_CODES.includes(error.code))) throw error;

      // A healthy server also returns 503, such as for an agent that is down. A single broken
      // connection needs no outage either: a load balancer sends the next to another server.
      const wasOutage = await waitForQuorum(start);
      if (!wasOutage && !(isFirst && error.code === 0)) throw error;
    }
  }
}

/**
 * @param {unknown} error of a write
 * @returns {error is ApiError}
 */
function mayHaveBeenApplied(error) {
  return error instanceof ApiError && [0, 502, 504].includes(error.code);
}

/** @param {ApiError} error */
function unknownOutcome({ status }) {
  const advice = "It is unknown whether the change was made. Check before you try again.";
  return new ApiError({ ...status, message: `${status.message}. ${advice}` });
}

/** @type {typeof request} */
async function requestOnce(method, path, options = {}) {
  const { body, contentType = JSON_TYPE, accept = JSON_TYPE, signal = null, onWarning } = options;
  const response = await send(signal, (key, deadline) =>
    fetch(path, {
      method,
      headers: { accept, "content-type": contentType, ...(key && { [KEY_NAME]: key }) },
      body:
        typeof body === "string" || body instanceof Blob ? body : (JSON.stringify(body) ?? null),
      signal: deadline,
    }),
  );
  const warnings = response.headers.get("warning") ?? "";
  for (const [, quoted = ""] of warnings.matchAll(/"((?:\\.|[^"\\])*)"/g)) {
    onWarning?.(quoted.replace(/\\(.)/g, "$1"));
  }
  const isJson = response.headers.get("content-type")?.startsWith(JSON_TYPE);
  return (isJson ? response.json() : response.text()).catch(() => noResponse(signal));
}

/**
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export function get(path, signal) {
  return request("GET", path, signal && { signal });
}

/**
 * Calls `listener` when the session starts or ends, also in another tab.
 * @param {() => void} listener
 * @param {AbortSignal} signal
 */
export function onSessionChange(listener, signal) {
  events.addEventListener("session", listener, { signal });
  addEventListener("storage", ({ key }) => (key ?? KEY_NAME) === KEY_NAME && listener(), {
    signal,
  });
}

/**
 * @param {string | null} key
 * @param {ApiError | null} [end]
 */
export function setKey(key, end = null) {
  sessionEnd = end;
  if (key === null) localStorage.removeItem(KEY_NAME);
  else localStorage.setItem(KEY_NAME, key);
  events.dispatchEvent(new Event("session"));
}

/**
 * Returns the response if it is a success. A 401 ends the session.
 * @param {AbortSignal | null} signal
 * @param {(key: string, deadline: AbortSignal) => Promise<Response>} start `deadline` includes `signal`
 * @param {{mayBeQuiet?: boolean}} [options] see {@link withDeadline}
 */
export async function send(signal, start, options) {
  const key = localStorage.getItem(KEY_NAME);
  const sent = withDeadline((deadline) => start(key ?? "", deadline), { ...options, signal });
  const response = await sent.catch(() => noResponse(signal));
  if (response.ok) return response;
  const error = await failure(response);
  // Another tab may have signed in since the request was sent.
  if (error.code === 401 && key && key === localStorage.getItem(KEY_NAME)) setKey(null, error);
  throw error;
}

/** @param {Response} response */
export async function failure(response) {
  const status = await response.json().catch(() => null);
  const code = response.status;
  return new ApiError({ message: `The server responded with ${code}`, ...status, code });
}

/**
 * @param {AbortSignal | null} signal
 * @returns {never}
 */
export function noResponse(signal) {
  signal?.throwIfAborted();
  throw new ApiError({ code: 0, reason: "NoResponse", message: NO_RESPONSE });
}
