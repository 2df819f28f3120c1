// The deadline of every request. It limits silence, so a large transfer may take any time.

import { noteReceived } from "./connection.js";

/** A server responds within 60 s, including the upload, if only to say that it has timed out. */
const SILENCE_MAX_MS = 70_000;

/**
 * Sends a request. If the server is silent for too long, the request or the reading of its body
 * fails with an error that {@link isTimeout} recognises.
 * @param {(signal: AbortSignal) => Promise<Response>} start
 * @param {{signal?: AbortSignal | null, mayBeQuiet?: boolean}} [options] with `mayBeQuiet`, the body
 *   has no deadline
 */
export async function withDeadline(start, { signal: parent, mayBeQuiet = false } = {}) {
  const deadline = new AbortController();
  const signal = AbortSignal.any(parent ? [parent, deadline.signal] : [deadline.signal]);
  const expire = () => deadline.abort(new DOMException("The deadline has passed", "TimeoutError"));
  let timer = setTimeout(expire, SILENCE_MAX_MS);
  const stopTimer = () => clearTimeout(timer);
  const onReceived = () => {
    noteReceived();
    stopTimer();
    if (!mayBeQuiet) timer = setTimeout(expire, SILENCE_MAX_MS);
  };

  const response = await start(signal).finally(stopTimer);
  if (!response.body) return response;
  onReceived();

  const { readable, writable } = new TransformStream({
    transform(chunk, controller) {
      onReceived();
      controller.enqueue(chunk);
    },
  });
  // The reader gets the error.
  response.body.pipeTo(writable, { signal }).then(stopTimer, stopTimer);
  return new Response(readable, response);
}

/** @param {unknown} error */
export function isTimeout(error) {
  return error instanceof DOMException && error.name === "TimeoutError";
}
