// What may stand between a browser and the servers: a load balancer, or a link that loses packets.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { REPOSITORY } from "./cluster.js";

/** @typedef {import("node:net").Socket} Socket */

/**
 * Starts HAProxy with the manual's configuration. It uses the first server that is up, so that a
 * test knows which one serves the page.
 * @param {string[]} servers the `host:port` of three
 */
export async function startHaproxy(servers) {
  const reserved = createServer();
  const host = await listen(reserved);
  await once(reserved.close(), "close");

  const manual = readFileSync(join(REPOSITORY, "docs/operate/load-balancer.md"), "utf8");
  const config = (/```haproxy\n(.*?)```/s.exec(manual)?.[1] ?? "")
    .replace("user haproxy", "maxconn 100")
    .replace("bind :7443", `bind ${host}`)
    .replace("roundrobin", "first")
    .replace(/10\.0\.0\.(\d):7443/g, (_, number) => servers[number - 1]);
  const dir = mkdtempSync(join(tmpdir(), "stoa-haproxy-"));
  const file = join(dir, "haproxy.cfg");
  writeFileSync(file, config);

  const haproxy = spawn("setpriv", ["--pdeathsig", "TERM", "haproxy", "-q", "-f", file], {
    env: { PATH: `${process.env.PATH}:/usr/sbin` },
    stdio: "inherit",
  });
  const stop = () => {
    haproxy.kill();
    rmSync(dir, { recursive: true });
  };
  const isListening = async () => {
    const socket = dial(host);
    return await once(socket, "connect")
      .then(Boolean, () => false)
      .finally(() => socket.destroy());
  };
  return { host, isListening, stop };
}

/**
 * Starts a TCP proxy that can drop its connections without closing them, as a NAT does.
 * @param {string} target `host:port`
 */
export async function startLossyProxy(target) {
  /** @type {{sockets: Socket[], isWebSocket: boolean}[]} */
  const connections = [];
  const server = createServer((client) => {
    const upstream = dial(target);
    const connection = { sockets: [client, upstream], isWebSocket: false };
    connections.push(connection);
    client.once("data", (head) => (connection.isWebSocket = head.includes("Upgrade: websocket")));
    client.pipe(upstream).pipe(client);
    client.on("error", () => upstream.destroy());
    upstream.on("error", () => client.destroy());
  });
  return {
    host: await listen(server),
    /** @param {"all" | "WebSockets"} which of the open connections; later ones work */
    drop(which) {
      for (const { sockets, isWebSocket } of connections) {
        if (which === "all" || isWebSocket) for (const socket of sockets) socket.unpipe();
      }
    },
    stop() {
      server.close();
      for (const socket of connections.flatMap(({ sockets }) => sockets)) socket.destroy();
    },
  };
}

/** @param {import("node:net").Server} server */
async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
}

/** @param {string} address `host:port` */
function dial(address) {
  const { hostname, port } = new URL(`tcp://${address}`);
  return connect(Number(port), hostname);
}
