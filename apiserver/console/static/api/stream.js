// Watches and logs that reconnect.

import {
  endOutage,
  nextRecovery,
  startOutage,
  waitForQuorum,
  waitForResponse,
} from "./connection.js";
import { isTimeout } from "./deadline.js";
import { ApiError, KEY_NAME, noResponse, send, UNAVAILABLE_CODES } from "./request.js";
import { socketFetch } from "./socket_fetch.js";

/**
 * @typedef {object} StreamOptions
 * @property {string} [accept]
 * @property {() => void} [onOpen] called before the first data of each connection
 */

/** @typedef {{signal: AbortSignal, onConnected: () => void}} Connection */
/** @typedef {(connection: Connection) => Promise<void>} Attempt */

/** Also an expired watch, and too many requests. */
const TRANSIENT_CODES = [...UNAVAILABLE_CODES, 410, 429];

const BACKOFF_MIN_MS = 250;
const BACKOFF_MAX_MS = 2000;

/** Over HTTP/1.1, all tabs share six connections. WebSockets do not count towards these. */
const usesSockets =
  location.protocol === "http:" ||
  performance
    .getEntriesByType("navigation")
    .some((entry) => "nextHopProtocol" in entry && entry.nextHopProtocol === "http/1.1");

/**
 * Passes each JSON line of a watch to `onMessage` until the signal aborts. Connects again when the
 * watch ends, is silent until its deadline, or the server is unavailable, so its first messages come
 * again.
 * @param {string | (() => string)} path a function is called for each connection
 * @param {AbortSignal} signal
 * @param {(message: any) => void} onMessage
 * @param {(error: ApiError) => void} onError called once, if the server refuses the watch
 * @param {StreamOptions} [options]
 */
export function stream(path, signal, onMessage, onError, options = {}) {
  /** @type {Attempt} */
  const watch = async (connection) => {
    let partial = "";
    const jsonOptions = { accept: "application/json", ...options };
    for await (const chunk of open(path, jsonOptions, connection)) {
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
      await retry(watch, signal);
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
  /** @type {Attempt} */
  const read = async (connection) => {
    for await (const chunk of open(path, { ...options, mayBeQuiet: true }, connection)) {
      hasStarted = true;
      onText(chunk);
    }
  };
  // Outside an outage, a first 503 says that the task's agent is down.
  const isRetried = (/** @type {ApiError} */ error, /** @type {number} */ start) =>
    hasStarted || error.code === 0 || waitForQuorum(start);
  return retry(read, signal, isRetried).catch((error) => report(error, signal, onError));
}

/**
 * Repeats `attempt` while it fails because the server is unavailable, and after each outage.
 * @param {Attempt} attempt
 * @param {AbortSignal} signal
 * @param {(error: ApiError, start: number) => boolean | Promise<boolean>} [isRetried]
 */
async function retry(attempt, signal, isRetried = () => true) {
  const onConnected = () => endOutage(attempt);
  try {
    for (let failures = 0; ; failures++) {
      const start = performance.now();
      const recovery = nextRecovery();
      try {
        return await attempt({ signal: AbortSignal.any([signal, recovery]), onConnected });
      } catch (error) {
        signal.throwIfAborted();
        if (recovery.aborted) continue;
        const isTransient = error instanceof ApiError && TRANSIENT_CODES.includes(error.code);
        if (!isTransient || !(await isRetried(error, start))) throw error;
        startOutage(attempt, error.message);
        await backoff(failures);
        await waitForResponse();
      }
    }
  } finally {
    onConnected();
  }
}

/**
 * Yields the text of one response, until it ends or its deadline passes.
 * @param {string | (() => string)} path
 * @param {StreamOptions & {mayBeQuiet?: boolean}} options
 * @param {Connection} connection
 */
async function* open(path, { accept = "*/*", onOpen, mayBeQuiet }, { signal, onConnected }) {
  signal.throwIfAborted();
  const url = typeof path === "string" ? path : path();
  /** @type {Parameters<typeof send>[1]} */
  const start = (key, deadline) =>
    usesSockets
      ? socketFetch(url, { key, accept, signal: deadline })
      : fetch(url, { headers: { accept, [KEY_NAME]: key }, signal: deadline, cache: "no-store" });
  const response = await send(signal, start, { mayBeQuiet });
  onConnected();
  onOpen?.();
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    while (reader) {
      // A quiet watch looks like a dead one. Only a new connection tells them apart.
      const next = await reader
        .read()
        .catch((error) => (isTimeout(error) ? null : noResponse(signal)));
      signal.throwIfAborted();
      if (!next || next.done) return;
      yield next.value;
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

/** @param {number} failures */
function backoff(failures) {
  const limitMs = Math.min(BACKOFF_MIN_MS * 2 ** failures, BACKOFF_MAX_MS);
  return new Promise((resolve) => setTimeout(resolve, limitMs * (0.5 + Math.random() / 2)));
}
