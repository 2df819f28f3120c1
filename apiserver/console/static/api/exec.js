// Runs a command with a terminal, over the WebSocket of `exec`.

import { ApiError, get, KEY_NAME } from "./request.js";

/** The first byte of a message. */
const CHANNEL = { stdin: 0, stdout: 1, status: 3, resize: 4 };

/** A long paste is sent in messages of this size. */
const MESSAGE_BYTES_MAX = 16384;

/**
 * `ended` resolves with the exit code, and rejects if the command did not start or the connection
 * was lost. The agent hangs up the terminal when the signal aborts.
 * @param {string} path with the query
 * @param {{onOpen: () => void, onOutput: (output: string) => void}} listeners
 * @param {AbortSignal} signal
 */
export function exec(path, { onOpen, onOutput }, signal) {
  // A page cannot set a WebSocket's headers, so the session's key travels as a subprotocol.
  const protocols = ["v5.channel.k8s.io", `${KEY_NAME}.${localStorage.getItem(KEY_NAME)}`];
  const socket = new WebSocket(location.origin.replace("http", "ws") + path, protocols);
  socket.binaryType = "arraybuffer";
  signal.addEventListener("abort", () => socket.close());
  const decoder = new TextDecoder();
  let hasOpened = false;
  socket.onopen = () => {
    hasOpened = true;
    onOpen();
  };
  /** @type {Promise<any>} */
  const status = new Promise((resolve) => {
    socket.onmessage = ({ data }) => {
      const [channel, payload] = [new Uint8Array(data)[0], data.slice(1)];
      if (channel === CHANNEL.stdout) onOutput(decoder.decode(payload, { stream: true }));
      if (channel === CHANNEL.status) resolve(JSON.parse(new TextDecoder().decode(payload)));
    };
    socket.onclose = () => resolve(null);
  });
  /** @type {(channel: number, text: string) => void} */
  const send = (channel, text) => {
    const bytes = new TextEncoder().encode(text);
    for (let at = 0; at < bytes.length && socket.readyState === socket.OPEN;) {
      const part = bytes.subarray(at, at + MESSAGE_BYTES_MAX);
      socket.send(Uint8Array.of(channel, ...part));
      at += part.length;
    }
  };
  return {
    ended: status.then((found) => (hasOpened ? exitCode(found) : refusal(path, signal))),
    write: (/** @type {string} */ input) => send(CHANNEL.stdin, input),
    resize: (/** @type {{columns: number, rows: number}} */ { columns, rows }) =>
      send(CHANNEL.resize, JSON.stringify({ Width: columns, Height: rows })),
  };
}

/** @param {(import("./request.js").Status & {status: string}) | null} status */
function exitCode(status) {
  if (!status) throw new Error("The connection was lost, or the permission has ended.");
  if (status.status === "Success") return 0;
  const cause = status.details?.causes?.find(({ reason }) => reason === "ExitCode");
  if (!cause) throw new ApiError(status);
  return Number(cause.message);
}

/**
 * A browser hides why a handshake failed. The same request without the upgrade starts nothing, and
 * gets the server's reason.
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<never>}
 */
async function refusal(path, signal) {
  const error = await get(path, signal).catch((failure) => failure);
  if (error.status?.details?.causes?.[0]?.reason !== "UpgradeRequired") throw error;
  throw new Error(
    "Cannot connect. The agent may be unreachable, or a proxy may not pass WebSockets on.",
  );
}
