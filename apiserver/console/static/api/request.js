// Requests to the API, and the session's key that each of them carries.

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
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function request(method, path, options = {}) {
  const { body, contentType = JSON_TYPE, accept = JSON_TYPE, signal = null, onWarning } = options;
  const response = await send(signal, (key) =>
    fetch(path, {
      method,
      headers: { accept, "content-type": contentType, ...(key && { [KEY_NAME]: key }) },
      body:
        typeof body === "string" || body instanceof Blob ? body : (JSON.stringify(body) ?? null),
      signal,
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
 * @param {(key: string) => Promise<Response>} start
 */
export async function send(signal, start) {
  const key = localStorage.getItem(KEY_NAME);
  const response = await start(key ?? "").catch(() => noResponse(signal));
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
  throw new ApiError({ code: 0, reason: "NoResponse", message: "The server does not respond" });
}
