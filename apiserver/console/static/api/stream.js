// Watches and logs that reconnect, and the connection state that follows from them.

import { ApiError, KEY_NAME, noResponse, send } from "./request.js";
import { socketFetch } from "./socket_fetch.js";

/**
 * @typedef {object} StreamOptions
 * @property {string} [accept]
 * @property {() => void} [onOpen] called before the first data of each connection
 */

/** @typedef {{connected: boolean, reason: string}} ConnectionState */

/** No response, an expired watch, too many requests, or no leader. */
const TRANSIENT_CODES = [0, 410, 429, 502, 503, 504];

const BACKOFF_MIN_MS = 250;
const BACKOFF_MAX_MS = 2000;

/** Over HTTP/1.1, all tabs share six connections. WebSockets do not count towards these. */
const usesSockets =
  location.protocol === "http:" ||
  performance
    .getEntriesByType("navigation")
    .some((entry) => "nextHopProtocol" in entry && entry.nextHopProtocol === "http/1.1");

const events = new EventTarget();

/** Why each of the streams that wait to reconnect was interrupted. @type {Map<object, string>} */
const interrupted = new Map();

/**
 * Passes each JSON line of a watch to `onMessage` until the signal aborts. Connects again when the
 * watch ends or the server is unavailable, so its first messages come again.
 * @param {string | (() => string)} path a function is called for each connection
 * @param {AbortSignal} signal
 * @param {(message: any) => void} onMessage
 * @param {(error: ApiError) => void} onError called once, if the server refuses the watch
 * @param {StreamOptions} [options]
 */
export function stream(path, signal, onMessage, onError, options = {}) {
  const watch = async (/** @type {() => void} */ onConnected) => {
    let partial = "";
    const jsonOptions = { accept: "application/json", ...options };
    for await (const chunk of open(path, signal, jsonOptions, onConnected)) {
      const lines = chunk.split("\n");
      lines[0] = partial + lines[0];
      partial = lines.pop() ?? "";
      for (const message of lines.filter(Boolean).map((line) => JSON.parse(line))) {
        // The next connection gets the same 401, which ends the session.
        if (message.type === "ERROR" && message.object.code === 401) return;
        if (message.type === "ERROR") throw new ApiError(message.object);
        if (!signal.aborted) onMessage(message);
      }
    }
  };
  const forever = async () => {
    for (;;) {
      await retry(watch);
      await backoff(0);
    }
  };
  return forever().catch((error) => report(error, signal, onError));
}

/**
 * Passes a response's text to `onText` as it arrives, and resolves at its end. If the connection
 * breaks, the request is sent again: discard the earlier text in `options.onOpen`.
 * @param {string | (() => string)} path a function is called for each connection
 * @param {AbortSignal} signal
 * @param {(text: string) => void} onText
 * @param {(error: ApiError) => void} onError called once, if the server refuses the request
 * @param {StreamOptions} [options]
 */
export function streamText(path, signal, onText, onError, options = {}) {
  let hasStarted = false;
  const read = async (/** @type {() => void} */ onConnected) => {
    for await (const chunk of open(path, signal, options, onConnected)) {
      hasStarted = true;
      onText(chunk);
    }
  };
  // A first 503 says that the task's agent is down, which is no matter of the connection.
  const isRetried = (/** @type {ApiError} */ error) => hasStarted || error.code === 0;
  return retry(read, isRetried).catch((error) => report(error, signal, onError));
}

/**
 * Calls `listener` when a stream is interrupted, and when all are connected again.
 * @param {(state: ConnectionState) => void} listener
 * @param {AbortSignal} signal
 */
export function onConnection(listener, signal) {
  const notify = () => {
    const [reason = ""] = interrupted.values();
    listener({ connected: interrupted.size === 0, reason });
  };
  events.addEventListener("connection", notify, { signal });
}

/**
 * Repeats `attempt` while it fails because the server is unavailable.
 * @template T
 * @param {(onConnected: () => void) => Promise<T>} attempt
 * @param {(error: ApiError) => boolean} [isRetried]
 */
export async function retry(attempt, isRetried = () => true) {
  const id = {};
  const onConnected = () => interrupted.delete(id) && events.dispatchEvent(new Event("connection"));
  try {
    for (let failures = 0; ; failures++) {
      try {
        return await attempt(onConnected);
      } catch (error) {
        const isTransient = error instanceof ApiError && TRANSIENT_CODES.includes(error.code);
        if (!isTransient || !isRetried(error)) throw error;
        interrupted.set(id, error.message);
        events.dispatchEvent(new Event("connection"));
        await backoff(failures);
        await serverResponds();
      }
    }
  } finally {
    onConnected();
  }
}

/**
 * Yields the text of one response.
 * @param {string | (() => string)} path
 * @param {AbortSignal} signal
 * @param {StreamOptions} options
 * @param {() => void} onConnected
 */
async function* open(path, signal, { accept = "*/*", onOpen }, onConnected) {
  signal.throwIfAborted();
  const url = typeof path === "string" ? path : path();
  const response = await send(signal, (key) =>
    usesSockets
      ? socketFetch(url, { key, accept, signal })
      : fetch(url, { headers: { accept, [KEY_NAME]: key }, signal, cache: "no-store" }),
  );
  onConnected();
  onOpen?.();
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    while (reader) {
      const { done, value } = await reader.read().catch(() => noResponse(signal));
      signal.throwIfAborted();
      if (done) return;
      yield value;
    }
  } finally {
    // This fails only for a connection that is already broken.
    reader?.cancel().catch(() => {});
  }
}

/**
 * @param {unknown} error
 * @param {AbortSignal} signal
 * @param {(error: ApiError) => void} onError
 */
function report(error, signal, onError) {
  if (signal.aborted) return;
  if (!(error instanceof ApiError)) throw error;
  onError(error);
}

/** @type {Promise<void> | null} */
let probe = null;

/** All streams wait for one probe, because a browser delays WebSockets after many have failed. */
function serverResponds() {
  const poll = async () => {
    const isUp = () => fetch("/version", { cache: "no-store" }).then(Boolean, () => false);
    for (let failures = 0; !(await isUp()); failures++) await backoff(failures);
    probe = null;
  };
  probe ??= poll();
  return probe;
}

/** @param {number} failures */
function backoff(failures) {
  const limitMs = Math.min(BACKOFF_MIN_MS * 2 ** failures, BACKOFF_MAX_MS);
  return new Promise((resolve) => setTimeout(resolve, limitMs * (0.5 + Math.random() / 2)));
}
