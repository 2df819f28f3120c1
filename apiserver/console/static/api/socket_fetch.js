// A GET request over a WebSocket. The server's side is apiserver/src/edge/transport/socket_fetch.rs.

/**
 * The first message is the status code, the next ones are the body, and an empty one is its end.
 * @param {string} path
 * @param {{key: string, accept: string, signal: AbortSignal}} options
 * @returns {Promise<Response>}
 */
export function socketFetch(path, { key, accept, signal }) {
  return new Promise((resolve, reject) => {
    // A page cannot set a WebSocket's headers, so these travel as subprotocols.
    const encoded = btoa(accept).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
    const protocols = ["binary.k8s.io", `stoa-session-key.${key}`, `accept.${encoded}`];
    const socket = new WebSocket(location.origin.replace("http", "ws") + path, protocols);
    socket.binaryType = "arraybuffer";
    // On a dead connection, the event `close` comes much later.
    const close = () => {
      socket.close();
      reject(signal.reason);
    };
    signal.addEventListener("abort", close);
    let status = 0;
    let isComplete = false;
    const body = new ReadableStream({
      start(controller) {
        socket.onmessage = ({ data }) => {
          if (status === 0) {
            status = Number(new TextDecoder().decode(data));
            resolve(new Response(body, { status }));
          } else if (data.byteLength > 0) {
            controller.enqueue(new Uint8Array(data));
          } else {
            isComplete = true;
            controller.close();
          }
        };
        socket.onclose = () => {
          signal.removeEventListener("abort", close);
          const broken = new TypeError("The WebSocket was closed");
          reject(broken);
          if (!isComplete) controller.error(broken);
        };
      },
      cancel: close,
    });
  });
}
